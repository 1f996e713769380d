#!/bin/sh
# make.sh DMT OUT.tar.gz archives the files and query results of a released build for
# TestReleased_OpensWhole: the directory of a killed member, a backup, and the spool of a
# client whose cluster was down. Builds with format version 2 also store a token, a coarse
# span and an OTLP stream. Builds with version 3 add histograms with explicit buckets, in enough
# label sets for totals. Builds with version 4 add a stream whose checkpoint holds a jump.
# Builds with version 5 add an archive of past label sets and nodes, and retention rules.
# Builds of 0.10 and later add exports for TestReleased_ExportLoadsWhole.
# Builds with version 7 add an erased label set and node, and the pending samples of a classic histogram.
set -eu
dmt=$(realpath "$1")
out=$(realpath -m "$2")
questions=$(realpath "$(dirname "$0")")/questions.txt
work=$(mktemp -d)
cd "$work"
cp "$questions" queries
trap 'kill -9 $pid 2>/dev/null || true; rm -r "$work"' EXIT

# serve starts the member, and waits for its address.
serve() {
	: >ready
	"$dmt" serve --dir member --id m1 --addr 127.0.0.1:0 --retention forever >ready 2>log &
	pid=$!
	for _ in $(seq 200); do
		[ "$(wc -l <ready)" = 2 ] && break
		sleep 0.1
	done
	DMT_ADDR=$(tail -n 1 ready)
	export DMT_ADDR="${DMT_ADDR:?the member is not ready}"
}
serve

# post PATH BODY sends JSON and prints the response on one line.
post() {
	response=$(curl -sS -H 'Content-Type: application/json' -H "Authorization: Bearer ${DMT_TOKEN:-}" -d "$2" "http://$DMT_ADDR$1")
	printf '%s\n' "$response"
}

# answers FILE writes a line for each query.
answers() {
	while read -r query; do post /dmt.v1.Tracker/Query "$query"; done <queries >"$1"
}

# point N prints point N of a cumulative stream that gains 10 values with each.
start=$(($(date +%s) - 60))
point() {
	cat <<-JSON
		{"resourceMetrics":[{"resource":{"attributes":[{"key":"host.name","value":{"stringValue":"a"}}]},
		"scopeMetrics":[{"metrics":[{"name":"stream","exponentialHistogram":{"aggregationTemporality":2,"dataPoints":[
		{"startTimeUnixNano":"${start}000000000","timeUnixNano":"$((start + 10 * $1))000000000","count":"${1}0","scale":3,
		"positive":{"offset":20,"bucketCounts":["${1}0"]}}]}}]}]}]}
	JSON
}

awk 'BEGIN {
	print "timestamp,node,value"
	for (i = 0; i < 160; i++)
		printf "%d,n%d,%s\n", 1795428000 + i * 1613, i % 4, (i * 7919 % 4001) / (i % 3 ? 1 : 8) - 300
}' >rtt.csv
"$dmt" load rtt.csv --metric rtt
"$dmt" add 'size{kind="get"}' 1 2 3 --node a
"$dmt" add 'size{kind="put"}' 40 --node b
"$dmt" add lat 1 2 3 --node a
"$dmt" add lat --node b -- -5 0 9223372036854775807 0.125
"$dmt" quarantine lat --node b --reason test --by make --yes
"$dmt" delete rtt --node n3 --yes
extras=
if "$dmt" token list >/dev/null 2>&1; then
	"$dmt" token reset --dir member --save token
	DMT_TOKEN=$(cat token)
	export DMT_TOKEN
	post /v1/metrics "$(point 1)"
	point 2 >next-point.json
	sketch=$("$dmt" export 'size{kind="get"}' | sed -n 's/.*"sketch":"\([^"]*\)".*/\1/p')
	post /dmt.v1.Tracker/Ingest '{"batches":[{"producer":"AAECAwQFBgcICQoLDA0ODw==","seq":1,"seen_ms":'"${start}000"',
		"entries":[{"metric":"coarse","node":"a","start":1795428000,"width_s":3600,"sketch":"'"$sketch"'"}]}]}'
	cat >>queries <<-JSON
		{"metric":"stream"}
		{"metric":"coarse","from":"2026-11-23T10:30:00Z","to":"2026-11-23T10:31:00Z"}
	JSON
	extras='queries token next-point.json'
fi
if "$dmt" serve --help 2>&1 | grep -q prometheus-upstream; then
	for route in $(seq 16); do
		post /v1/metrics '{"resourceMetrics":[{"resource":{"attributes":[{"key":"host.name","value":{"stringValue":"a"}},
			{"key":"service.name","value":{"stringValue":"shop"}}]},"scopeMetrics":[{"metrics":[{"name":"explicit","unit":"s",
			"histogram":{"aggregationTemporality":2,"dataPoints":[{"attributes":[{"key":"route","value":{"stringValue":"'"$route"'"}}],
			"startTimeUnixNano":"'"$start"'000000000","timeUnixNano":"'"$((start + 10))"'000000000",
			"count":"6","sum":5.5,"explicitBounds":[0.5,1],"bucketCounts":["2","3","1"]}]}}]}]}]}'
	done
	echo '{"metric":"explicit{*}"}' >>queries
	sleep 12 # two flushes build the totals
fi
if "$dmt" serve --help 2>&1 | grep -q hold-upgrade; then
	awk 'BEGIN {
		print "timestamp,node,pod,value"
		for (i = 0; i < 1100; i++)
			printf "%d,p%d,%d,%d\n", 1795428000 + i % 10, i % 130, i, i % 50
	}' >past.csv
	"$dmt" load past.csv --metric past --label-column pod
	printf 'timestamp,node,value\n1795428000,a,1\n%d,a,2\n' "$start" >aging.csv
	"$dmt" load aging.csv --metric aging
	"$dmt" retention limit 'agin?' 7d --yes
	kill $pid
	wait $pid
	serve # a start archives the label sets without recent values
	cat >>queries <<-'JSON'
		{"metric":"past{*}"}
		{"metric":"past{pod=\"7\"}","by":"node"}
		{"metric":"past{*}","nodes":["p10?"],"group_by":["pod"]}
		{"metric":"aging"}
	JSON
	has_archive=yes
fi
if "$dmt" explain --help >/dev/null 2>&1; then
	# total N COUNT prints point N of a stream without a start time.
	total() { point "$1" | sed -e 's/"stream"/"jump"/' -e 's/"startTimeUnixNano":"[0-9]*",//' -e "s/\"${1}0\"/\"$2\"/g"; }
	post /v1/metrics "$(total 1 100)"
	post /v1/metrics "$(total 2 200)"
	post /v1/metrics "$(total 3 90200)"
	total 5 90300 >after-jump.json
	echo '{"metric":"jump"}' >>queries
	extras="$extras after-jump.json"
fi
if "$dmt" version | grep -q '^dmt 0\.[1-9][0-9]'; then
	post /v1/metrics '{"resourceMetrics":[{"resource":{"attributes":[{"key":"host.name","value":{"stringValue":"a"}}]},
		"scopeMetrics":[{"metrics":[{"name":"layered","unit":"s","histogram":{"aggregationTemporality":2,"dataPoints":[
		{"startTimeUnixNano":"1795428000000000000","timeUnixNano":"1795428009000000000",
		"count":"6","sum":5.5,"explicitBounds":[0.5,1],"bucketCounts":["2","3","1"]}]}}]}]}]}'
	mkdir exports
	for name in rtt coarse layered; do "$dmt" export "$name{*}" --save "exports/$name.jsonl"; done
	extras="$extras exports"
fi
if "$dmt" status | grep -q '^format  *[1-9][0-9]'; then
	"$dmt" add 'size{kind="erased"}' 1000 2000 --node erased
	"$dmt" delete 'size{kind=~"eras.*"}' --node 'eras*' --yes
	"$dmt" compact
	echo '{"metric":"size{*}","by":"node"}' >>queries

	# A remote write request with two scrapes of waiting_bucket. The second has 8 values, and lacks the edge le="1".
	request=3gHwSQpGChoKCF9fbmFtZV9fEg53YWl0aW5nX2J1Y2tldAoNCghpbnN0YW5jZRIBYQoHCgJsZRIBMRIQCQAAAAAAAAAAEIDC5L6gNApJrkgAAAoFSBAEK0luZu5LAF5LACAgQBCYt+W+oDQ=
	echo "$request" | base64 -d | curl -fsS -H 'Content-Type: application/x-protobuf' -H 'Content-Encoding: snappy' \
		-H "Authorization: Bearer $DMT_TOKEN" --data-binary @- "http://$DMT_ADDR/api/v1/write"
fi
answers backup.answers
"$dmt" backup backup.db
"$dmt" add late 7 8 9 --node c # in the log, and not in the state file yet
if [ "${has_archive:-}" ]; then
	"$dmt" add 'past{pod="7"}' 70 --node p7 # recalls the label set and the node
	"$dmt" retention limit late 30d --yes
fi
answers member.answers
kill -9 $pid
printf '5\n6\n7\n' | "$dmt" agent --metric spooled --node away --spool spool --timeout 1s || true
date +%s >time
tar -cf - member backup.db spool ./*.answers time $extras | gzip -9 >"$out"
ls -l "$out"
