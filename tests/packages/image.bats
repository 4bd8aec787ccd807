#!/usr/bin/env bats
# Runs the container image in DIST with its own entry point and variables.

load container

setup_file() { skopeo copy --quiet "docker-archive:$(echo "$DIST"/*.image.tar)" "oci:$BATS_FILE_TMPDIR/oci:latest"; }

setup() {
    umoci unpack --image "$BATS_FILE_TMPDIR/oci" "$bundle"
    volume=$BATS_TEST_TMPDIR/volume
    mkdir "$volume"
    configure_container "(.mounts[] | select(.destination == \"/root/wukongim\"))
        += {type: \"bind\", source: \"$volume\", options: [\"bind\"]}"
}

teardown() { remove_container; }

# Waits for the server's HTTP API on port $1.
start_server() {
    start_container
    eventually inside "wget -qO- http://127.0.0.1:$1/readyz"
}

has_exited() { [ "$(runc state "$container" | jq -r .status)" = stopped ]; }

@test "the image runs without root, stops on SIGTERM and keeps messages in the volume" {
    start_server 5001
    prints 'grep Uid /proc/1/status' 5100
    prints 'netstat -ltn' 0.0.0.0:5001
    inside 'test -s /usr/share/licenses/wukongim/THIRD-PARTY-LICENSES'
    inside 'echo hello | wukongim chat --uid alice --to bob'
    runc kill "$container" TERM
    eventually has_exited
    grep -x stopped "$bundle/log"
    runc delete "$container"

    # As in Kubernetes, with runAsUser.
    configure_container '.process.user = {uid: 5100, gid: 5100}'
    start_server 5001
    prints 'wukongim chat --uid bob --to alice' hello
    [ -e "$volume/data/wukongim.pid" ]
}

@test "commands in the image find the configuration and the data" {
    printf '%s\n' 'httpAddr: 127.0.0.1:7001' 'managerToken: a-secret-for-this-test' >"$volume/wk.yaml"
    start_server 7001
    prints 'wukongim config' 'dataDir: "/root/wukongim/data"'
    prints 'wukongim backup /tmp/backups' created
    # The exit of the server ends all processes in the container, so the exit code of this command varies.
    run inside 'wukongim stop'
    eventually has_exited
    grep -x stopped "$bundle/log"
}
