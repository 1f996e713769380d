#!/usr/bin/env bash
#
# Copies the manual into the directory $1: the pages, the design documents, and the files that they
# link to. Every file keeps its path, so that relative links work. TestDocs_PackagedLinksResolve checks them.
set -euo pipefail
mkdir -p "$1"
to=$(cd "$1" && pwd)
cd "$(dirname "$0")/../.."

{
	printf '%s\n' README.md CHANGELOG.md LICENSE .github/*.md go.mod internal/render/plot/testdata/day.svg internal/stream/testdata/scoreboard.txt
	find docs -type f
	find client cmd internal raftfsm storage window -name DESIGN.md
} | tar -cf - -T - | tar -C "$to" -xf - --no-same-owner --no-same-permissions
