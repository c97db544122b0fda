#!/bin/bash
# Unpacks Debian 13's etcd (3.5) and its tools into build/, where the benchmarks look for them first.
# It also runs on Debian 12, whose own package is 3.4. The script installs nothing, needs no root,
# and leaves the system's package lists unchanged. apt verifies the package's signature.
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/cache"
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [signed-by=$keyring] http://deb.debian.org/debian trixie main" > "$work/sources.list"
options=(
    -qq -o "Dir::Etc::sourcelist=$work/sources.list" -o Dir::Etc::sourceparts=-
    -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work/cache" -o "APT::Sandbox::User=$(id -un)"
)
apt-get "${options[@]}" update
(cd "$work" && apt-get "${options[@]}" download etcd-server etcd-client)
for package in "$work"/etcd-*.deb; do
    dpkg-deb --extract "$package" "$work/files"
done
install -D --target-directory=build "$work"/files/usr/bin/{etcd,etcdctl,etcdutl}
echo "build/etcd: $(build/etcd --version | sed -n 1p)"
