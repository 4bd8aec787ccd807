# shellcheck shell=bash
# Helpers that run one container per test with runc. DIST is the directory with the packages.
#
# A container has its own network, process and cgroup namespaces. runc mounts /sys and /proc/sys read-only by default,
# so the container changes no setting of the host.

bats_require_minimum_version 1.5.0

# shellcheck disable=SC2034  # The test files use it.
repository=$BATS_TEST_DIRNAME/../..
bundle=${BATS_TEST_TMPDIR:-}/bundle
container=wukongim-test-$$

runc() { timeout --foreground 120 runc --root "$BATS_TEST_TMPDIR/runc" "$@" 3>&-; }

# Applies the jq filter $1 to the container's configuration.
configure_container() {
    jq "$1" "$bundle/config.json" >"$bundle/config.new"
    mv "$bundle/config.new" "$bundle/config.json"
}

# Starts the container with the capabilities in the arguments, and those for managing files and users.
start_container() {
    local capabilities
    capabilities=$(printf '"CAP_%s"\n' CHOWN DAC_OVERRIDE FOWNER KILL SETGID SETUID "$@" | jq -sc)
    configure_container "
        .process.capabilities = ($capabilities | {bounding: ., effective: ., permitted: .})
        | .process.terminal = false | .process.noNewPrivileges = false | .root.readonly = false
        | .process.rlimits = [{type: \"RLIMIT_NOFILE\", soft: 4096, hard: 4096}]
        | .linux.namespaces |= (. + [{type: \"cgroup\"}] | unique)"
    runc run --detach --bundle "$bundle" "$container" </dev/null >>"$bundle/log" 2>&1
}

# Runs a shell script as root in the container.
inside() { runc exec "$container" sh -ec "$1" </dev/null; }

# Checks that the script $1 succeeds in the container, and that its output contains $2.
prints() {
    local output
    output=$(inside "$1") && [[ $output = *"$2"* ]] && return
    printf 'expected success and "%s", but got:\n%s\n' "$2" "$output"
    return 1
}

# Repeats a command until it succeeds, for at most a minute.
eventually() {
    local deadline=$((SECONDS + 60))
    while ((SECONDS < deadline)); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.3
    done
    "$@"
}

# Bats shows this output only if the test has failed.
remove_container() {
    cat "$bundle/log"
    runc delete --force "$container"
    rm -rf "$bundle"
}
