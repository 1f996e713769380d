package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// variableOutput lists the parts of a command's output that its input does not determine.
// Each group of a pattern is ignored. Patterns see columns separated by one space.
// Everything else in the manual must match digit for digit.
var variableOutput = []struct{ command, pattern string }{
	// Random IDs, and the position in the log.
	{`dmt (status|backup|inspect|restore|verify)`, `\b(m-[0-9a-f]{8}|[0-9a-f]{32})\b`},
	{`dmt (inspect|restore|verify)`, `log entry (\d+)`},

	// The build, the machine and the outcome of elections.
	{`dmt status`, `version (\S+)$`},
	{`dmt status`, `^leader (member-\d at [\d.:]+), term (\d+)$`},
	{`dmt members`, `(leader|voter) yes (\d+) (` + sizePattern + `) (-?` + durationPattern + `) (\S+)$`},

	// Cluster-wide totals, which the commands of every page increase.
	{`dmt verify`, `verified (\d+ [0-9a-f]{16} [\d,]+ [\d,]+) \d+ (` + durationPattern + `)$`},
	{`dmt verify --dir`, `^\S+ (\d+ [\d,]+ \d+ \d+) \d+ (` + durationPattern + `)$`},
	{`dmt backup`, `^\S+ (member-\d) \S+ (\d+) \S+ (` + sizePattern + `)$`},
	{`dmt inspect`, `([\d,]+) ever counted, batches of (\d+) producers`},

	// Requests carry IDs and times, are compressed, and may be sent twice.
	{`dmt (load|agent)`, `^bytes_sent (` + sizePattern + `)$`},

	// The wall clock: a bucket may end between two lines of input.
	{`dmt agent`, `^sketches ([12])$`},
	{`/api/v1/query`, `"value":\[([\d.]+),`},

	// The tutorial: its data ends at the wall clock, and its Prometheus measures its own responses.
	{`rate\(checkout_ms`, `\]\}\]\}((?:,"warnings":\["the newest values of checkout_ms are missing.*"\])?)\}$`},
	{`dmt plot checkout_ms`, `: (\d+) points`},
	{`dmt changes`, `checkout_ms: (p9[\d.]+ [\d.]+) times slower`},
	{`dmt changes`, `median ([\d.]+) ms → ([\d.]+) ms, p99 ([\d.]+) ms → ([\d.]+ m?s)$`},
	{`dmt changes`, `^dmt explain \S+ -q (\S+) --from (\S+) --to (\S+) --base-from (\S+) --base-to (\S+)$`},
	{`dmt changes`, `^The (p9[\d.]+) went from ([\d.]+) ms to ([\d.]+ m?s)\.`},
	{`dmt query prometheus_`, `^1 (\d+ .*)$`},
}

const (
	sizePattern     = `[\d.,]+ (?:[KMGT]i)?B`
	durationPattern = `\d[\d.mµ]*s`
)

var timestampPattern = regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d [-+]\d{4}`)

// sameOutput reports whether got, which command printed at the time now, agrees with want
// from the manual. It ignores the width of columns, variableOutput, and timestamps in got
// that are within two hours of now, as those come from the wall clock. If want has a line "…", it is an
// excerpt: its other lines must occur in got.
func sameOutput(command, got, want string, now time.Time) bool {
	if excerpt := strings.Split(maskOutput(command, want), "\n"); slices.Contains(excerpt, "…") {
		lines := strings.Split(maskOutput(command, got), "\n")
		return !slices.ContainsFunc(excerpt, func(line string) bool { return line != "…" && !slices.Contains(lines, line) })
	}
	gotTimes, wantTimes := timestampPattern.FindAllString(got, -1), timestampPattern.FindAllString(want, -1)
	if len(gotTimes) != len(wantTimes) {
		return false
	}
	for i, text := range gotTimes {
		at, err := time.Parse("2006-01-02 15:04:05 -0700", text)
		if err != nil || text != wantTimes[i] && now.Sub(at).Abs() > 2*time.Hour {
			return false
		}
	}
	return maskOutput(command, got) == maskOutput(command, want)
}

// maskOutput collapses spaces and replaces timestamps and variableOutput by placeholders.
func maskOutput(command, text string) string {
	var lines []string
	for line := range strings.Lines(timestampPattern.ReplaceAllString(text, "<time>")) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	for _, v := range variableOutput {
		if !regexp.MustCompile(v.command).MatchString(command) {
			continue
		}
		pattern := regexp.MustCompile(v.pattern)
		for i := range lines {
			groups := pattern.FindStringSubmatchIndex(lines[i])
			for g := len(groups) - 2; g > 0; g -= 2 { // backwards, so that offsets stay valid
				lines[i] = lines[i][:groups[g]] + "<any>" + lines[i][groups[g+1]:]
			}
		}
	}
	return strings.Join(lines, "\n")
}

func TestSameOutput_ComparesFixedNumbers(t *testing.T) {
	now := time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)
	f := func(command, got, manual string, want bool) {
		t.Helper()
		if same := sameOutput(command, got, manual, now); same != want {
			t.Errorf("sameOutput(%q, %q, %q) = %v, want %v", command, got, manual, same, want)
		}
	}
	f("dmt query m", "0.5  319  318\n", "0.5 319 318", true)
	f("dmt query m", "0.5 319 318", "0.5 320 318", false)
	f("dmt query m", "0.5 319 318", "0.5 -319 318", false)
	f("dmt query m", "2030-01-01 11:00:00 +0000 5", "2026-12-20 15:02:30 +0000 5", true)
	f("dmt query m", "2026-11-23 11:00:00 +0000 5", "2026-11-23 10:00:00 +0000 5", false)
	f("dmt query m", "a 1\nb 2\nc 3", "a 1\n…\nc 3", true)
	f("dmt query m", "a 1\nb 2\nc 3", "a 1\n…\nc 4", false)
	f("dmt load f", "rows 2\nbytes_sent 154 B", "rows 2\nbytes_sent 1.1 KiB", true)
	f("dmt load f", "rows 2\nbytes_sent 154 B", "rows 3\nbytes_sent 154 B", false)
	f("dmt verify", "verified 13 c9f7482b0fe8f959 2 10 0 2ms", "verified 9 0123456789abcdef 3 11 0 1.5s", true)
	f("dmt verify", "verified 13 c9f7482b0fe8f959 2 10 0 2ms", "verified 13 c9f7482b0fe8f959 2 10 1 2ms", false)
	f("curl /api/v1/query", `"value":[17.2,"500"]`, `"value":[18,"500"]`, true)
	f("curl /api/v1/query", `"value":[17.2,"500"]`, `"value":[17.2,"501"]`, false)
}
