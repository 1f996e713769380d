#!/bin/sh
# make-deletes.sh DMT OUT.tar.gz archives a backup with deletes of each kind, for TestReleased_DeletesKeepTheirEffect. DMT is
# release 0.11.0. A compaction hashes the first three deletes, and the others stay in clear.
set -eu
dmt=$(realpath "$1")
out=$(realpath -m "$2")
work=$(mktemp -d)
cd "$work"
trap 'kill -9 $member 2>/dev/null || true; rm -r "$work"' EXIT

"$dmt" serve --dir member --id m1 --addr 127.0.0.1:0 --retention forever >ready 2>log &
member=$!
sleep 10
DMT_ADDR=$(tail -n 1 ready)
export DMT_ADDR

for round in erased clear; do
	for user in "$round-ann" "$round-bob@example.org" kept; do
		"$dmt" add "lat{user=\"$user\"}" 1 --node web
	done
	"$dmt" add 'lat{user="kept"}' 1 --node "$round-pod-1"

	"$dmt" delete "lat{user=\"$round-ann\",*}" --yes
	"$dmt" delete "lat{user=~\"$round-bob@.*\"}" --yes
	"$dmt" delete 'lat{*}' --node "$round-pod-*" --yes
	[ $round = clear ] || "$dmt" compact --all
done

"$dmt" backup backup.db
tar -cf - backup.db | gzip -9 >"$out"
ls -l "$out"
