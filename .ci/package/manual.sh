#!/bin/sh
#
# Copies the manual into the directory $1: the pages, the design documents, and the files that they
# link to. Every file keeps its path, so that relative links work. TestDocs_PackagedLinksResolve checks them.
set -eu
mkdir -p "$1"
to=$(cd "$1" && pwd)
cd "$(dirname "$0")/../.."

# The quick test runs this script, so it needs no GNU tools.
designs=$(find client cmd internal raftfsm storage window -name DESIGN.md)
archive=$(mktemp)
trap 'rm "$archive"' EXIT

# shellcheck disable=SC2086 # the paths of Go packages have no spaces
tar -cf "$archive" README.md CHANGELOG.md LICENSE .github/*.md go.mod docs $designs \
	internal/render/plot/testdata/day.svg internal/telemetry/stream/testdata/scoreboard.txt
tar -C "$to" -xf "$archive" --no-same-owner --no-same-permissions
