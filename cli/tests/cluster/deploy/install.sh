#!/usr/bin/env bash
# Follows docs/guides/install.md with the packages in the working directory. Only package.rs may run this: it needs its
# own mount, network and PID namespaces. Six loopback addresses stand for the hosts. There is no systemd, so the script
# runs each unit's command as the unit's user.
set -eux -o pipefail
[ $$ = 1 ]
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
ip link set lo up
mkdir layers
mount -t tmpfs tmpfs layers
for folder in etc usr var; do
    mkdir layers/$folder layers/$folder-work
    mount -t overlay overlay -o "lowerdir=/$folder,upperdir=layers/$folder,workdir=layers/$folder-work" /$folder
done
# Hide the systemd of this machine from the package's scripts.
mount -t tmpfs tmpfs /run
sha256sum --check SHA256SUMS

# Container images tell dpkg to skip documentation.
dpkg --path-include='/usr/share/*' --install quorate_*.deb
test -z "$(dpkg --verify quorate)"
test "$(dpkg-deb --field quorate_*.deb Maintainer)" = "R&D / Ops <ops@example.org>"
test -z "$(objdump --section-headers /usr/bin/quorate | grep -F .debug_info)"
zgrep -q 'wait' /usr/share/man/man1/quorate-cluster-health.1.gz
bash -c 'source /usr/share/bash-completion/completions/quorate && complete -p quorate'
test -f /usr/share/doc/quorate/docs/runbooks/no-leader.md
systemd-analyze verify --man=no /usr/lib/systemd/system/quorate*

quorate cluster init --observers 127.0.0.11,127.0.0.12,127.0.0.13 --nodes 127.0.0.21,127.0.0.22,127.0.0.23 --out prod
install -d -o quorate /var/lib/quorate
start_host() {
    local folder=$1 unit=/usr/lib/systemd/system/$2.service
    # shellcheck disable=SC2016,SC2046
    unshare --mount sh -ec '
        mount -t tmpfs tmpfs /etc/quorate
        install -o quorate -m 600 "$1"/* /etc/quorate
        user=$2; shift 2; cd /
        exec setpriv --reuid "$user" --regid "$user" --init-groups --no-new-privs "$@"' \
        sh "prod/$folder" "$(sed -n 's/^User=//p' "$unit")" $(sed -n 's/^ExecStart=//p' "$unit") &
}
for id in 1 2 3; do
    sed -i '1i disk.ballast_bytes = 0' prod/{observer,node}-$id/*.toml
    sed -i '1i wal_size = "dev"' prod/node-$id/server.toml
    start_host observer-$id quorate-observer
    start_host node-$id quorate
done
export QUORATE_PROFILE=prod/admin/profile.toml
quorate cluster health --wait 2m
quorate topic create orders --partitions 3
echo hello | quorate produce orders
test "$(quorate consume orders --count 1 --format %v --timeout 1m)" = hello
# Like Kubernetes, probe without credentials. The metrics need them.
status() { curl --silent --insecure --noproxy '*' --output /dev/null --write-out '%{http_code}' "https://$1"; }
test "$(status 127.0.0.21:9301/livez) $(status 127.0.0.11:9101/livez)" = '200 200'
test "$(status 127.0.0.21:9301/metrics)" = 401

# The newest job is a supervisor. SIGTERM must end it without an error, or systemd would mark the unit as failed.
kill -TERM $!
wait $!
dpkg --purge quorate
test ! -e /usr/bin/quorate
test -d /var/lib/quorate/node-1

tar -C /usr/local --strip-components=1 --no-overwrite-dir -xzf quorate-*.tar.gz
/usr/local/bin/quorate --version
systemd-analyze verify --man=no /usr/local/lib/systemd/system/quorate*
