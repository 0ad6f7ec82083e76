#!/bin/bash
# Builds the image with podman, and runs it as docs/cluster.md does with Docker. See image.rs.
#
#     podman.sh FILES
#
# FILES is the directory that `cargo x package image` writes. This needs root.
set -euo pipefail

# Processes, mounts, networks and files end with the namespaces.
if [ $$ != 1 ]; then
    exec unshare --fork --kill-child --pid --mount-proc --net bash "$0" "$@"
fi
exec {files}<"$1"
cd "$(dirname "$0")/../../../deploy/container"
# Podman has files in each of these. FILES may be below one of them.
for directory in /run /var/lib /dev/shm; do
    mount -t tmpfs tmpfs $directory
done
cp --archive /proc/$$/fd/$files/. /run/files
ip link set lo up
export TMPDIR=/run

# Debian's default runtime, crun, doesn't support machines that have both versions of control groups.
podman() {
    command podman --runtime=runc --storage-driver=vfs --cgroup-manager=cgroupfs --events-backend=none \
        --network-config-dir=/run/networks "$@"
}

# Control groups belong to no namespace. With these options there is only that of the container, which `rm` removes.
start() {
    podman run --detach --name=spine --pull=never --cgroups=no-conmon --cgroup-parent=/ "$@"
}

finish() {
    local status=$?
    [ $status = 0 ] || podman logs --tail=30 spine || true
    podman rm --force --time=0 --ignore spine
    exit $status
}

eventually() {
    local deadline=$((SECONDS + 90))
    until "$@"; do
        [ $SECONDS -lt $deadline ]
        sleep 0.2
    done
}

http() {
    curl --silent --noproxy '*' --max-time 10 "$@"
}

# The program is process 1, which gets only the signals that it handles.
stop() {
    podman stop --time=60 spine
    [ "$(podman inspect --format '{{.State.ExitCode}}' spine)" = 0 ]
    podman rm spine
}

trap finish EXIT
set -x
podman build --pull=never --tag=spine --build-context=files=/run/files .

# A server for development.
start --publish=127.0.0.1:8500:8500 spine
eventually http --fail 127.0.0.1:8500/readyz
http --fail --request PUT 127.0.0.1:8500/v1/agent/service/register --data '{"Name": "photo", "Port": 80}'
podman exec spine spine service list | grep photo
stop

# A secure server with the restrictions of the compose file. Its second container has only the volume of the first.
secure=(--read-only --read-only-tmpfs=false --cap-drop=ALL --volume=data:/var/lib/spine --volume=recovery:/tmp
    --hostname=n1 --publish=127.0.0.1:8501:8501 --env=SPINE_DATA_DIR=/var/lib/spine
    spine init --advertise=n1 --certificate-names=127.0.0.1 --recovery-file=/tmp/spine-recovery.txt)
start "${secure[@]}"
eventually podman exec spine spine kv put color blue
podman cp spine:/var/lib/spine/identity/ca.pem /run/ca.pem
stop
start "${secure[@]}"
eventually http --fail --cacert /run/ca.pem https://127.0.0.1:8501/readyz
[ "$(podman exec spine spine kv get color)" = blue ]
http --cacert /run/ca.pem --request PUT https://127.0.0.1:8501/v1/kv/stranger | grep 'Permission denied'
stop
