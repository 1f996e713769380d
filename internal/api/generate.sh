#!/bin/sh
# Generates the Go code for the .proto files in dmt/v1.
#
#   generate.sh [DIR]
#
# The tree dmt/v1/... is written to DIR, by default this directory. The plugins
# are pinned in .ci/tools/go.mod. The files record the version of protoc, so
# only the version below gives the same bytes.
set -eu

api=$(cd "$(dirname "$0")" && pwd)
out=$(cd "${1:-$api}" && pwd)
tools=$api/../../.ci/tools

want='libprotoc 3.21.12'
have=$(protoc --version)
if [ "$have" != "$want" ]; then
	echo "generate.sh: $have, want $want" >&2
	exit 1
fi

bin=$(mktemp -d)
trap 'rm -rf "$bin"' EXIT
(cd "$tools" && go build -o "$bin/" \
	google.golang.org/protobuf/cmd/protoc-gen-go \
	connectrpc.com/connect/cmd/protoc-gen-connect-go)

# Without "simple", the signatures have generic wrappers, which every importing package compiles again.
PATH="$bin:$PATH" protoc -I "$api" \
	--go_out="$out" --go_opt=paths=source_relative \
	--connect-go_out="$out" --connect-go_opt=paths=source_relative,simple \
	dmt/v1/tracker.proto dmt/v1/federation.proto dmt/v1/ledger.proto
