#!/usr/bin/env bash
# Plants small faults in a copy of one file, one at a time, and prints those that pass its tests.
# tests/README.md says how to read the output.
#
# usage: tools/mutate.sh VENV FILE [TESTS...]
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$(cd "$1" && pwd)/bin
file=${2:-}
file=${file#./}
if [[ $file != namestore/*.py || ! -f $file ]]; then
    echo "name a module, as in: make mutate FILE=namestore/server/engines/raft/progress.py" >&2
    exit 2
fi

# All of these tests run for each survivor, so each file gets only those that are about it.
fast_tests_of() {
    local raft=tests/server/engines/raft
    case ${1#namestore/} in
    server/engines/raft/raft.py)
        echo $raft/unit/test_{raft,ended_leaders}.py \
            $raft/test_{safety,elections,replication,emptied_disks,transfers,reads}.py \
            $raft/test_{log_time,membership,durability}.py ;;
    server/engines/raft/read_index.py) echo $raft/test_reads.py $raft/unit/test_raft.py ;;
    server/engines/raft/proposals.py) echo $raft/test_{callers,safety,applying,transfers}.py ;;
    server/engines/raft/progress.py)
        echo $raft/unit/test_{progress,raft}.py $raft/test_{replication,emptied_disks}.py ;;
    server/engines/raft/membership.py) echo $raft/unit/test_membership.py $raft/test_membership.py ;;
    server/engines/raft/apply.py)
        echo $raft/test_{applying,checksums,log_time,durability,membership}.py ;;
    server/engines/raft/admin.py) echo $raft/test_{membership,transfers,emptied_disks}.py ;;
    server/engines/raft/bootstrap.py) echo $raft/unit/test_bootstrap.py $raft/test_emptied_disks.py ;;
    server/core/idempotency.py) echo tests/server/core/test_{idempotency,register,lifecycle}.py ;;
    server/core/conflicts.py)
        echo tests/server/core/test_{conflicts,register,hold_backs,quarantines,lifecycle}.py \
            tests/system/properties/test_every_rule.py ;;
    client/transport/retry.py) echo tests/client/test_calls.py ;;
    esac
}
tests=${3:-$(fast_tests_of "$file")}
if [[ -z $tests ]]; then
    echo "name the fast tests of $file, too: make mutate FILE=$file TESTS=tests/..." >&2
    exit 2
fi

copy=build/mutate/$file
rm -rf "$copy"
mkdir -p "$copy/mutants"
cp -R namestore tests pyproject.toml tools/mutate.rules "$copy"
cd "$copy"

# pytest starts once for each mutant. The other plugins and tests/conftest.py would triple that time.
# Neighbouring mutants mostly fail the same test, so the last failures go first.
export PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 HYPOTHESIS_PROFILE=quick
pytest="'$bin/python' -m pytest -p asyncio -p timeout --noconftest -m 'not slow and not cluster'"
pytest+=" --quiet --exitfirst --failed-first --tb=no $tests"

echo "running the tests without a fault"
started=$SECONDS
bash -c "$pytest --tb=short"
timeout_s=$((3 * (SECONDS - started) + 5)) # ends the mutants that loop for ever

# The tool would take two mutants for the same if they differ only in the names that they use.
"$bin/mutate" "$file" --only mutate.rules --redundantOK --mutantDir mutants >mutate.log
mutants=$(find mutants -name '*.py' | wc -l)
if ((mutants == 0)); then
    echo "no rule of tools/mutate.rules matches $file, so there is nothing to test"
    exit
fi
echo "testing $mutants mutants; the details are in $copy/analyze.log"
# `tee` ignores Ctrl-C. The tool prints a line before it ends the tests, and would fail on a closed pipe.
"$bin/analyze_mutants" "$file" "$pytest" --mutantDir mutants --timeout "$timeout_s" \
    --fromFile <(ls mutants | sort -V) --noShuffle |
    (trap '' INT && tee analyze.log | grep --line-buffered 'DONE]$')

while read -r survivor; do
    diff "$file" "mutants/$survivor" || true
done <notkilled.txt
echo "$(wc -l <notkilled.txt) of $mutants mutants survived; those are shown above"
