#!/bin/sh
# make-32-bit.sh DMT DMT32 OUT.tar.gz archives the directory of a member, and the spool of an agent that
# lost it, for TestReleased_SpoolOf32BitNode. DMT is release 0.8.0, and DMT32 is its build for 386.
#
# The spool holds batches that were sent without a response, and deltas. Each of six rounds has 20 metrics
# "busy_N" of 5,000 values, whose sketches are unreadable, between 20 metrics "quiet_N" of 3 values.
set -eu
dmt=$(realpath "$1")
dmt32=$(realpath "$2")
out=$(realpath -m "$3")
work=$(mktemp -d)
cd "$work"
trap 'kill -9 $member $agent 2>/dev/null || true; rm -r "$work"' EXIT

"$dmt" serve --dir member --id m1 --addr 127.0.0.1:0 --retention forever >ready 2>log &
member=$!
sleep 10

mkfifo lines
"$dmt32" agent --addr "$(tail -n 1 ready)" --node pi --spool spool <lines &
agent=$!
exec 3>lines

# The agent builds batches only after it has reached the cluster.
echo 'first 1' >&3
sleep 25
kill -9 $member

for _ in 1 2 3 4 5 6; do
	sleep $((11 - $(date +%s) % 10)) # a round must lie within one bucket
	awk 'BEGIN {
		for (m = 0; m < 20; m++) {
			srand(1)
			for (i = 0; i < 5000; i++) print "busy_" m, int(600 + 300 * (rand() + rand()))
			for (i = 0; i < 3; i++) print "quiet_" m, 100 + i
		}
	}' >&3
done
sleep 25
kill -9 $agent

date +%s >time
tar -cf - member spool time | gzip -9 >"$out"
ls -l "$out"
