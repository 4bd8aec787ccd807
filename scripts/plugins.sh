#!/usr/bin/env bash
# Builds the published plugins `hello` and `ai-example` from their own sources, for tests/plugins.rs, and prints the folder with
# hello.wkp and ai-example.wkp. Where Go is missing or the sources cannot be downloaded, it says so and prints no folder.
#
# WUKONG_PLUGINS names a folder to use in place of the download, and then nothing is skipped. It holds either the two built files, or
# a checkout of github.com/WuKongIM/plugins as `plugins`. Checkouts beside that (go-pdk, wkrpc, wklog, WuKongIMGoProto) replace
# the modules of these names.
set -euo pipefail

owner=github.com/WuKongIM
commit=da568cf86be136d504a63c96ae280e235c120b7f
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"

die() { printf 'plugins: error: %s\n' "$*" >&2; exit 2; }
skip() { printf 'skipped: the published plugins, because %s\n' "$*" >&2; exit 0; }
done_if_built() { if [ -x "$1/hello.wkp" ] && [ -x "$1/ai-example.wkp" ]; then echo "$1"; exit 0; fi; }

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export CGO_ENABLED=0 GOFLAGS=-buildvcs=false GOWORK=off

if [ -n "${WUKONG_PLUGINS:-}" ]; then
    out=$(cd "$WUKONG_PLUGINS" && pwd)
    done_if_built "$out"
    [ -d "$out/plugins/hello" ] || die "$out has neither hello.wkp and ai-example.wkp nor plugins/hello"
    export GOWORK="$scratch/go.work"
    go work init "$out/plugins/hello" "$out/plugins/ai-example"
    for module in go-pdk wkrpc wklog WuKongIMGoProto; do
        [ ! -d "$out/$module" ] || go work edit -replace "$owner/$module=$out/$module"
    done
else
    out="$cache/plugins-$commit"
    done_if_built "$out"
    command -v go >/dev/null || skip "go is not installed (1.23.4 or newer is needed)"
    mkdir -p "$out"
fi

for name in hello ai-example; do
    sources="$out/plugins/$name"
    if [ -z "${WUKONG_PLUGINS:-}" ]; then
        said=$(cd "$scratch" && go mod download -json "$owner/plugins/$name@$commit" 2>&1) || skip "their sources cannot be downloaded: $said"
        sources=$(sed -n 's/^.*"Dir": "\(.*\)",$/\1/p' <<<"$said")
        said=$(cd "$sources" && go list -deps . 2>&1) || skip "what they need cannot be downloaded: $said"
    fi
    (cd "$sources" && go build -o "$out/$name.$$" . >&2) || die "$name does not compile (above)"
    mv "$out/$name.$$" "$out/$name.wkp"
done
echo "$out"
