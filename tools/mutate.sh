#!/usr/bin/env bash
# Plants small faults in a copy of one file, one at a time, and prints those that pass its tests.
# tests/README.md says how to read the output.
#
# usage: tools/mutate.sh VENV FILE [TESTS...]
set -euo pipefail
trap 'exit 130' INT # the tool that writes the mutants can swallow Ctrl-C
cd "$(dirname "$0")/.."
bin=$(cd "$1" && pwd)/bin
file=${2:-}
file=${file#./}
if [[ $file != namestore/*.py || ! -f $file ]]; then
    echo "name a module, as in: make mutate FILE=namestore/server/engines/raft/progress.py" >&2
    exit 2
fi

# All of these tests run for each survivor, so each file gets only those that are about it.
# The tests of this first list need no conftest.py.
quick_tests_of() {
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

# The tests of any other file: its test_NAME.py, or else its folder, unless they are elsewhere.
tests_of() {
    local module=${1#namestore/}
    local server=tests/server contract=tests/system/contract postgres=tests/server/engines/postgres
    local power_loss=tests/system/faults/test_power_loss.py
    local syncs=$power_loss::test_power_loss_undoes_no_finished_change_to_the_files_of_a_node
    case $module in
    server/access/callers.py)
        echo $server/access/test_{credentials,rights}.py $server/test_reloading.py \
            $contract/test_callers.py ;;
    server/access/claims.py) echo $server/access/test_{issuers,provider_recipes}.py ;;
    server/engines/raft/transport/*)
        echo $server/engines/raft/unit/test_{hello,dialing}.py \
            $contract/test_{tls,transport,transport_identity,transport_hostile}.py ;;
    server/storage/files.py) echo $server/storage/test_{files,wal,data_dir}.py $syncs ;;
    server/storage/data_dir.py) echo $server/storage/test_{data_dir,reconcile}.py $syncs ;;
    server/storage/wal*.py) echo $server/storage/test_{log_contract,reconcile,wal}.py ;;
    server/backup/archive.py | server/backup/rebuild.py)
        echo $server/backup $contract/test_backup.py ;;
    server/recovery/restore.py)
        echo $server/backup/test_restore.py \
            $power_loss::test_power_loss_undoes_no_restore_into_new_folders ;;
    # Most of these have the mark `full`. The whole folder would repeat them on other servers.
    server/engines/postgres/forwarding.py) echo --full $postgres/test_forwarding.py ;;
    server/engines/postgres/writer.py)
        echo --full $postgres/test_{statements,commits,forwarding,outages}.py ;;
    server/engines/postgres/*)
        echo --full $postgres/test_{statements,servers,failovers,restores,outages}.py ;;
    server/core/register.py | server/core/claims.py | server/core/lifecycle.py | \
        server/core/policy_rollout.py | server/core/closing.py)
        echo $server/core tests/system/properties/test_every_rule.py \
            $contract/test_{claims,stricter_policies}.py ;;
    *)
        local folder=tests/$(dirname "$module")
        local own=$folder/test_$(basename "$module")
        if [[ -f $own ]]; then
            echo "$own"
        elif [[ -d $folder && $module == */* ]]; then # never all of tests/
            echo "$folder"
        fi ;;
    esac
}

# pytest starts once for each mutant, and tests/conftest.py makes that much slower.
tests=${3:-}
quick_tests=$(quick_tests_of "$file")
if [[ -z $tests && -n $quick_tests ]]; then
    tests=$quick_tests
    options="--noconftest -m 'not slow and not cluster'"
else
    tests=${tests:-$(tests_of "$file")}
    options="-p namestore.pytest_plugin"
fi
if [[ -z $tests ]]; then
    echo "name the fast tests of $file, too: make mutate FILE=$file TESTS=tests/..." >&2
    exit 2
fi

copy=build/mutate/$file
rm -rf "$copy"
mkdir -p "$copy/mutants"
cp -R namestore tests pyproject.toml tools/mutate.rules "$copy"
ln -s "$PWD"/{cluster.example.toml,README.md,deploy,docs,examples,protos} "$copy" # tests read these
cd "$copy"
export PYTHONPATH=$PWD # a node that a test starts must have the fault, too

# The tool takes /* for the start of a comment, even in glob("*/*"), and skips the rest of the file.
sed -i 's|/\*|/\\x2a|g' "$file"

# A test that is ended leaves its files, such as those of PostgreSQL, which can run as another user.
TMPDIR=$(mktemp --directory)
trap 'rm -rf "$TMPDIR"' EXIT
chmod 1777 "$TMPDIR"
export TMPDIR

# Further plugins would slow each start, too.
# Neighbouring mutants mostly fail the same test, so the last failures go first.
export PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 HYPOTHESIS_PROFILE=quick
pytest="'$bin/python' -m pytest -p asyncio -p timeout $options"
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
