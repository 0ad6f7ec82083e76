#!/bin/bash
# shellcheck disable=SC2015,SC2016 # These findings are older than the linter.
# Runs the Debian package on machines that systemd-nspawn boots. See systemd.rs.
#
#     systemd.sh SCENARIO SYSTEM PACKAGES
#
# SCENARIO is `install_to_purge` or `upgrade`. SYSTEM is a Debian system with systemd, and doesn't change. PACKAGES is a
# directory with `new/spine_*.deb`, and for an upgrade `old/spine_*.deb`. This needs root.
set -euo pipefail

# Processes, mounts, networks and files end with the namespaces.
if [ $$ != 1 ]; then
    exec unshare --fork --kill-child --pid --mount-proc --net --cgroup bash "$0" "$@"
fi
scenario=$1 system=$(realpath "$2") packages=$(realpath "$3")
declare -A init_of

# Control groups belong to no namespace, so they are removed: at the end, and at the start those of a killed run.
GROUPS_OF_TEST=/sys/fs/cgroup/spine-test
RESTORE='spine restore /mnt/backup --recovery-file /mnt/spine-recovery.txt'

install_to_purge() {
    found_cluster new
    supervise
    keep_a_definition_private
    restore_in_place
    restore_after_removing_the_data
    restore_on_a_new_machine
    purge
}

upgrade() {
    found_cluster old
    on n1 'spine snapshot save /mnt/backup'
    for machine in n2 n1; do
        upgrade_machine $machine spine
        eventually $machine 'spine kv put upgraded yes'
    done
    upgrade_machine web7 spine-agent
    eventually n1 'spine upgrade finalize'
    expect '^blue$' n2 'spine kv get color'
    add_service db
    assert_steady n1 spine

    # The backup and the recovery file are of the old release.
    on n1 'spine kv put color red'
    on n2 'systemctl stop spine'
    on n1 'systemctl stop spine'
    restore n1 --replace-data
    add_service cache
}

supervise() {
    on n2 'systemctl reload spine'
    eventually n2 'journalctl --unit spine | grep "were read again"'
    assert_steady n2 spine
    on n2 'systemctl kill --signal KILL spine'
    eventually n2 '[ $(systemctl show --value --property NRestarts spine) = 1 ] && systemctl is-active spine'
    eventually n2 'spine kv put restarted yes'
}

# The steps of docs/cluster.md.
keep_a_definition_private() {
    on web7 'useradd --system --user-group spine-agent; systemctl restart spine-agent'
    on web7 "umask 077; echo '$(definition db)' >db.hcl"
    on web7 'install -m 640 -g spine-agent db.hcl /etc/spine/agent.d; systemctl reload spine-agent'
    await_service n1 db
}

restore_in_place() {
    on n1 'spine snapshot save /mnt/backup; spine kv put color red'
    expect 'restores' n1 "$RESTORE --check"
    refused 'in use' n1 "$RESTORE --replace-data"
    refused 'still serves' web7 "$RESTORE"
    on n2 'systemctl stop spine'
    on n1 'systemctl stop spine'
    refused '--replace-data' n1 "$RESTORE"
    expect 'the unit would serve /var/lib/spine\.' n1 "$RESTORE --setup-only --data-dir /var/lib/spine-new"
    restore n1 --replace-data
    on n2 "spine join $(invite n1 server) --setup-only --replace-data; systemctl start spine"
    await_servers n2 2
    expect '^red$' n2 'spine kv get color'
    # The backup has the host's other services, so only a new one proves that the host is back.
    add_service cache
}

# /var/lib/spine is a link to a directory of the dynamic user.
restore_after_removing_the_data() {
    on n2 'systemctl stop spine'
    on n1 'systemctl stop spine; find /var/lib/spine/ -mindepth 1 -delete'
    restore n1
    on n1 'systemctl stop spine; mv /var/lib/spine /var/lib/spine.old'
    restore n1 --replace-data
    on n1 'systemctl stop spine; mv /var/lib/private/spine /var/lib/private/spine.old'
    restore n1
}

restore_on_a_new_machine() {
    on n1 'systemctl stop spine'
    boot spare 10.0.0.3
    on spare 'apt-get install --yes /srv/new/spine_*.deb'
    restore spare
}

# A purge stops the units and keeps the data, which serve again after the next installation.
purge() {
    for machine in spare web7; do
        on $machine 'rm -f /etc/spine/agent.d/*; apt-get purge --yes spine'
        refused '^inactive$' $machine 'systemctl is-active spine spine-agent'
        on $machine '! find /etc /usr -name "spine*" | grep .'
        on $machine 'ls /var/lib/spine*/identity/ca.pem; systemctl is-system-running'
    done
    on spare 'apt-get install --yes /srv/new/spine_*.deb; systemctl enable --now spine'
    expect '^red$' spare 'spine kv get color'
    expect '10\.0\.0\.3:8502' spare 'spine members'
}

# upgrade_machine MACHINE UNIT: the package asks no question, and leaves the restart to the operator.
upgrade_machine() {
    local process="/proc/\$(systemctl show --value --property MainPID $2)" settings files=/etc/default/spine-agent
    # A host doesn't use the server's file, which dpkg replaces there.
    [ "$2" = spine-agent ] || files+=' /etc/spine/spine.toml'
    settings=$(on "$1" "cat $files | sha256sum")
    expect 'systemctl try-restart spine spine-agent' "$1" 'apt-get install --yes /srv/new/spine_*.deb </dev/null'
    expect "$settings" "$1" "cat $files | sha256sum"
    expect '^no$' "$1" "systemctl show --value --property NeedDaemonReload $2"
    on "$1" "[ ! $process/exe -ef /usr/bin/spine ] && systemctl is-active $2"
    on "$1" "systemctl try-restart spine spine-agent; [ $process/exe -ef /usr/bin/spine ]"
}

# restore MACHINE OPTION…
restore() {
    expect 'Start it: systemctl enable --now spine' "$1" "$RESTORE ${*:2}"
    on "$1" 'systemctl enable --now spine'
    expect '^blue$' "$1" 'spine kv get color'
    # The next restore must undo this.
    on "$1" 'spine kv put color red'
    assert_steady "$1" spine
}

# invite MACHINE ROLE: prints an invitation.
invite() {
    on "$1" "spine invite $2" | grep -o 'spine1-[^ ]*' | sed -n 1p
}

await_servers() {
    eventually "$1" "[ \$(spine members | grep -c ' votes  *alive ') = $2 ]"
}

# await_service SERVER NAME: the service of the host web7 is healthy.
await_service() {
    eventually "$1" "spine service list $2 | grep 'web7.*passing'"
}

# Fails if systemd had to restart a unit, which would hide a crash.
assert_steady() {
    expect '^active$' "$1" "systemctl is-active $2"
    expect '^0$' "$1" "systemctl show --value --property NRestarts $2"
}

# found_cluster old|new: two servers and a host, with a key and a service.
found_cluster() {
    boot n1 10.0.0.1
    boot n2 10.0.0.2
    boot web7 10.0.0.7
    for machine in n1 n2 web7; do
        expect 'spine init --setup-only' $machine "apt-get install --yes /srv/$1/spine_*.deb"
        refused '^inactive$' $machine 'systemctl is-active spine spine-agent'
    done
    on n1 'spine init --setup-only; systemctl enable --now spine; mv spine-recovery.txt /mnt'
    on n2 "spine join $(invite n1 server) --setup-only; systemctl enable --now spine"
    await_servers n2 2
    on web7 "spine agent --join $(invite n1 host) --setup-only; systemctl enable --now spine-agent"
    on web7 "spine context add prod $(invite n1 operator)"
    on n1 'spine kv put color blue'
    expect '^blue$' n2 'spine kv get color'
    add_service web
}

# definition SERVICE: prints a definition with a credential for that service.
definition() {
    local grant
    grant=$(on web7 "spine grant issue --subject team --write service:$1 --ttl 1h") || return
    echo "service { name = \"$1\" token = \"$grant\" }"
}

add_service() {
    local text
    text=$(definition "$1")
    on web7 "echo '$text' >/etc/spine/agent.d/$1.hcl; systemctl reload spine-agent"
    await_service n1 "$1"
}

remove_groups() {
    [ ! -e $GROUPS_OF_TEST ] || find $GROUPS_OF_TEST -depth -type d -delete
}

prepare() {
    exec {system_fd}<"$system" {packages_fd}<"$packages"
    # Either directory may be below /run.
    mount -t tmpfs tmpfs /run
    mkdir /run/system /run/packages
    mount --no-canonicalize --bind /proc/$$/fd/$system_fd /run/system
    mount --no-canonicalize --bind /proc/$$/fd/$packages_fd /run/packages
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    # One run at a time has the groups.
    exec {lock}</sys/fs/cgroup
    flock $lock
    remove_groups
    trap finish EXIT
    ip link add name machines up type bridge
}

finish() {
    local status=$? machine
    if [ $status != 0 ]; then
        for machine in "${!init_of[@]}"; do
            on "$machine" 'journalctl --no-pager --lines 30 --unit spine --unit spine-agent' || true
        done
    fi
    if [ -e $GROUPS_OF_TEST ]; then
        echo 1 >$GROUPS_OF_TEST/cgroup.kill
        await 'the end of the machines' grep -q 'populated 0' $GROUPS_OF_TEST/cgroup.events
        remove_groups
    fi
    exit $status
}

# await SUBJECT COMMAND…: repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + 90)) output
    until output=$("${@:2}" 2>&1); do
        if [ $SECONDS -ge $deadline ]; then
            printf 'timeout: %s\n%s\n' "$1" "$output" >&2
            return 1
        fi
        sleep 0.2
    done
}

# on MACHINE SCRIPT: runs a script as root, in the home directory.
on() {
    echo "[${SECONDS}s] $1# $2" >&2
    nsenter --all --target "${init_of[$1]}" env --ignore-environment --chdir /root HOME=/root USER=root \
        PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive timeout 120 bash -e -o pipefail -c "$2"
}

# eventually MACHINE SCRIPT
eventually() {
    echo "[${SECONDS}s] $1 waits for: $2" >&2
    await "$2" on "$1" "$2"
}

# expect PATTERN MACHINE SCRIPT: the script succeeds, and prints the pattern.
expect() {
    local output status=0
    output=$(on "$2" "{ $3; } 2>&1") || status=$?
    echo "$output"
    [ $status = 0 ] && grep -Eq -- "$1" <<<"$output" || { echo "expected success, and: $1" >&2; return 1; }
}

# refused PATTERN MACHINE SCRIPT: the script fails, and prints the pattern.
refused() {
    expect "$1" "$2" "! { $3; }"
}

# boot MACHINE ADDRESS: starts a machine that has /srv/new and /srv/old, and shares /mnt with the others.
boot() {
    local place=/run/$1 group=$GROUPS_OF_TEST/$1
    mkdir -p "$place"/{changes,scratch,root} "$group" /run/shared
    mount -t overlay -o "lowerdir=/run/system,upperdir=$place/changes,workdir=$place/scratch" overlay "$place/root"
    echo "$1" >"$place/root/etc/hostname"
    echo 'quiet "2"; Dpkg::Use-Pty "false";' >"$place/root/etc/apt/apt.conf.d/quiet"
    (
        echo 0 >"$group/cgroup.procs"
        SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --boot --directory "$place/root" --machine "$1" \
            --network-bridge machines --bind-ro /run/packages:/srv --bind /run/shared:/mnt \
            --register=no --keep-unit --resolv-conf=off --link-journal=no --console=read-only
    ) </dev/null >"$place/console" 2>&1 &
    disown
    await "the boot of $1" grep -q . "$group/payload/init.scope/cgroup.procs" || { cat "$place/console"; return 1; }
    init_of[$1]=$(pgrep --parent $! --exact systemd)
    nsenter --net --target "${init_of[$1]}" \
        sh -ec "ip address add $2/24 dev host0; ip link set host0 up; ip route add default via 10.0.0.254"
    eventually "$1" 'systemctl is-system-running'
}

prepare
"$scenario"
