#!/usr/bin/env bash
# Creates or updates the virtual environment DIR with namestore[server,tls,EXTRA], editable.
#
# usage: tools/make_env.sh DIR EXTRA      set NAMESTORE_PYTHON=/path/to/python to choose the Python
set -euo pipefail
cd "$(dirname "$0")/.."
dir=$1
extra=$2

is_usable() {
    "$1" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))' >/dev/null 2>&1
}

find_python() {
    local candidate
    for candidate in ${NAMESTORE_PYTHON:-python3.11 python3.12 python3.13 python3 python}; do
        if is_usable "$candidate"; then
            echo "$candidate"
            return
        fi
    done
    {
        echo "namestore needs Python 3.11 or newer with the venv module; none was found"
        echo "(tried: ${NAMESTORE_PYTHON:-python3.11 python3.12 python3.13 python3 python})."
        echo "Install it (Debian and Ubuntu: apt install python3.11 python3.11-venv), or name it:"
        echo "make env NAMESTORE_PYTHON=/path/to/python3.11"
    } >&2
    return 1
}

if ! is_usable "$dir/bin/python"; then
    python=$(find_python)
    echo "creating $dir with $("$python" --version)"
    "$python" -m venv --clear "$dir"
fi
echo "installing namestore[$extra] into $dir (the first time, this can take minutes)"
# `make test` imports few modules of the tools, and Python compiles those on their first use.
[[ $extra == dev ]] && compile=--no-compile || compile=--compile
"$dir/bin/python" -m pip install --quiet $compile --editable ".[server,tls,$extra]"
