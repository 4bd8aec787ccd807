#!/usr/bin/env bash
# Prints the path of an LLVM program, such as llvm-profdata, with the LLVM version of rustc. Installs it if necessary.
#
#     scripts/llvm-tool.sh PROGRAM
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

bundled=$(dirname "$(rustc --print target-libdir)")/bin/$1
version=$(rustc -vV | sed -En 's/^LLVM version: ([0-9]+\.[0-9]+).*/\1/p')
if [ -x "$bundled" ]; then
    echo "$bundled"
elif scripts/conda.sh --available; then
    scripts/conda.sh "llvm-tools=$version" "$1"
else
    rustup component add llvm-tools >&2 && echo "$bundled"
fi
