#!/usr/bin/env bash
# Builds target/dist/wukongim with profile-guided optimization: builds an instrumented server, trains it with its own
# benchmarks, and builds again with the profile. Only the crates of the workspace are compiled twice.
#
#     scripts/pgo.sh              all three steps, unless the server is up to date
#     PGO=reuse scripts/pgo.sh    only the last step, with the previous profile
set -euo pipefail

# Cargo also runs this script in place of rustc. Symbol names depend on the wrapper's path, and the profile refers to
# them, so both builds must use the same wrapper.
if [ -n "${WUKONG_PGO_STEP:-}" ]; then
    # Build scripts, macros and version queries have no LTO flag.
    [[ " $* " =~ \ (lto=fat|linker-plugin-lto)\  ]] || exec "$@"
    [ -z "${WUKONG_PGO_DRY_RUN:-}" ] || exit 1
    flags=("-Cprofile-use=$WUKONG_PGO_DIR/server.profdata")
    [ "$WUKONG_PGO_STEP" = use ] || flags=(-Cprofile-generate)
    if [[ $WUKONG_PGO_STEP = generate && " $* " = *" lto=fat "* ]]; then
        # The dependencies exist only as bitcode, so LTO must run. Level 1 skips most of its passes. The libraries keep
        # their level, because their counters must match the code of the final build.
        flags+=(-Copt-level=1 "-Clink-arg=$WUKONG_PGO_DIR/exit.o" "-Clink-arg=-Wl,--wrap=_exit")
    elif [[ " $* " = *" lto=fat "* ]]; then
        flags+=(-Cllvm-args=-no-pgo-warn-mismatch) # The few lines of main.rs were counted at level 1.
    fi
    "$@" "${flags[@]}"
    # Make cargo rebuild the crate when the step changes. rustc itself lists the profile as a dependency.
    while shift; do
        case ${1:-} in
        --out-dir) out_dir=$2 ;;
        --crate-name) crate=$2 ;;
        extra-filename=*) suffix=${1#*=} ;;
        esac
    done
    echo "# env-dep:WUKONG_PGO_STEP=$WUKONG_PGO_STEP" >>"$out_dir/$crate$suffix.d"
    exit
fi

cd "$(dirname "${BASH_SOURCE[0]}")/.."
say() { printf 'pgo: %s\n' "$*"; }
die() { say "error: $* To build without a profile, set PGO=off." >&2; exit 2; }
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/dist/pgo")

build() {
    WUKONG_PGO_STEP=$1 WUKONG_PGO_DIR=$work RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/pgo.sh \
        cargo build ${CI:+--locked} --profile dist -p wukong-runtime --bin wukongim
}

bench() {
    LLVM_PROFILE_FILE=/dev/null timeout 300 "$work/instrumented" bench --self-host --no-pin --data-dir "$work/run" \
        --server-bin "$work/run/server" --warmup 0 --seconds 3 --idle 2 --workload "$@" </dev/null &>>"$work/run/log"
}

# Code that no workload reaches is optimized for size.
train() {
    local workload failures=0
    rm -rf "$work/run"
    mkdir "$work/run"
    # Only the servers write profiles, not the load generator.
    printf '#!/usr/bin/env bash\nLLVM_PROFILE_FILE=%q exec %q "$@"\n' "$work/run/%p.profraw" "$work/instrumented" \
        >"$work/run/server"
    chmod +x "$work/run/server"
    while read -ra workload; do
        say "training: ${workload[*]}"
        # A workload may time out on a busy host.
        bench "${workload[@]}" || bench "${workload[@]}" || say "warning: failure $((++failures)), see $work/run/log"
        [ "$failures" -le 2 ] || die "three workloads have failed."
    done <<WORKLOADS
pairs --nodes 3 --users 1000 --in-flight 1000
pairs --nodes 3 --users 48 --in-flight 1000
pairs --users 1000 --in-flight 1000
pairs --ws --pairs 100 --in-flight 20
messenger --nodes 3 --users 500 --groups 16 --repeat 1 --phases sync,online,offline,group
sparse --nodes 3 --users 300 --channels 3000 --states restarted
sync --users 100
offline-sync --channels 50 --messages 2000 --repeat 20
http-send --channels 200
offline-group --members 2000 --receivers 300 --rate 20
WORKLOADS
}

if [ "${PGO:-}" = reuse ]; then
    [ -f "$work/server.profdata" ] || die "there is no profile yet: build once without PGO=reuse."
elif [ ! -f "$work/server.profdata" ] || ! WUKONG_PGO_DRY_RUN=1 build use 2>/dev/null; then
    profdata=$(scripts/llvm-tool.sh llvm-profdata) ||
        die "llvm-profdata is missing: run 'rustup component add llvm-tools'."
    mkdir -p "$work"
    # The server ends with _exit, which would not write the profile.
    cc -fPIC -c -x c - -o "$work/exit.o" <<<'int __llvm_profile_write_file(void); void __real__exit(int);
        void __wrap__exit(int code) { __llvm_profile_write_file(); __real__exit(code); }'
    say "building the instrumented server"
    build generate
    rm -f "$work/instrumented"
    mv "$work/../wukongim" "$work/instrumented"
    train
    # A killed server leaves an incomplete file.
    "$profdata" merge --failure-mode=all -o "$work/server.profdata" "$work"/run/*.profraw ||
        die "the training has produced no usable profile."
    rm "$work"/run/*.profraw
fi
say "building the optimized server"
build use
