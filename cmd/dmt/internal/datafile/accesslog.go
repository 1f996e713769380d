package datafile

import (
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// An access log has space-separated fields, a time in square brackets, and quoted text. It has no
// header, so its columns are named after the combined log format of nginx and Apache.
//
// The time is split into two columns and the request into three. The column numbers up to the
// response size therefore match awk's field numbers.
const (
	logTimeColumn   = "time_local"
	logZoneColumn   = "time_zone"
	logMethodColumn = "method"
)

// nextLogField splits the first field off a line. A field may contain spaces inside brackets or
// quotes. With hasLists, it may be an nginx list such as the upstream times "0.1, 0.2 : 0.3".
// isClosed is false if the line ends inside brackets or quotes.
func nextLogField(line string, hasLists bool) (field, rest string, isClosed bool) {
	closing := byte(0)
	for i := 0; i < len(line); i++ {
		switch c := line[i]; {
		case closing == '"' && c == '\\':
			i++
		case closing != 0:
			if c == closing {
				closing = 0
			}
		case c == '"':
			closing = '"'
		case c == '[' && i == 0:
			closing = ']'
		case hasLists && strings.HasPrefix(line[i:], " : "):
			i += 2
		case c == ' ' && (!hasLists || i == 0 || line[i-1] != ','):
			return line[:i], strings.TrimLeft(line[i:], " "), true
		}
	}
	return line, "", closing == 0
}

// trimEnclosing removes the opening and closing character from s, and reports whether s had both.
func trimEnclosing(s string, opening, closing byte) (string, bool) {
	if len(s) >= 2 && s[0] == opening && s[len(s)-1] == closing {
		return s[1 : len(s)-1], true
	}
	return s, false
}

// splitLogLine appends the cells of a line to cells, which must be empty.
func splitLogLine(cells []string, line string, columns []string) []string {
	for rest := strings.TrimLeft(line, " "); rest != ""; {
		var field string
		field, rest, _ = nextLogField(rest, true)
		name, next := "", ""
		if i := len(cells); i < len(columns) {
			name, next = columns[i], columns[min(i+1, len(columns)-1)]
		}
		if len(field) > len(name) && field[len(name)] == '=' && strings.HasPrefix(field, name) {
			field, name = field[len(name)+1:], ""
		}
		field, _ = trimEnclosing(field, '"', '"')
		switch name {
		case logTimeColumn:
			field, _ = trimEnclosing(field, '[', ']')
			if next == logZoneColumn {
				date, zone, _ := strings.Cut(field, " ")
				cells, field = append(cells, date), zone
			}
		case logMethodColumn:
			method, target, _ := strings.Cut(field, " ")
			field = ""
			if strings.Contains(target, " HTTP/") {
				field = target[strings.LastIndex(target, " HTTP/")+1:]
			}
			path, _, _ := strings.Cut(strings.TrimSuffix(target, " "+field), "?")
			cells = append(cells, method, path)
		}
		cells = append(cells, field)
	}
	return cells
}

var (
	logRequestPattern = lazy.Regexp(`^"[A-Z]+ \S.*"$`)
	logKeyPattern     = lazy.Regexp(`^([A-Za-z_][\w.-]{0,63})=`)
)

// logColumnsOf returns the column names for an access log line, or nil if the line has no time in
// brackets. An unrecognised column is named after its key, as in rt=0.25, or else by its number.
func logColumnsOf(line string) []string {
	var columns, expected []string
	for rest := strings.TrimLeft(line, " "); rest != ""; {
		var field string
		field, rest, _ = nextLogField(rest, true)
		inner, inBrackets := trimEnclosing(field, '[', ']')
		_, quoted := trimEnclosing(field, '"', '"')
		hasTimeColumn := slices.Contains(columns[:min(len(columns), maxListedItems)], logTimeColumn)
		switch {
		case !hasTimeColumn && (len(columns) == maxListedItems || !inBrackets && classifyCell(field).isTime()):
			return nil
		case !hasTimeColumn && inBrackets && classifyCell(inner) == kindDate:
			if len(columns) == 3 {
				columns = []string{"remote_addr", "ident", "remote_user"}
			}
			columns = append(columns, logTimeColumn)
			if strings.Contains(inner, " ") {
				columns = append(columns, logZoneColumn)
			}
		case expected == nil && logRequestPattern().MatchString(field):
			columns = append(columns, logMethodColumn, "path", "protocol")
			expected = []string{"status", "bytes", "referer", "user_agent"}
		case len(expected) > 2 && (isDigits(field) || field == "-"), len(expected) > 0 && len(expected) <= 2 && quoted:
			columns, expected = append(columns, expected[0]), expected[1:]
		default:
			name := strconv.Itoa(len(columns) + 1)
			if m := logKeyPattern().FindStringSubmatch(field); m != nil {
				name = m[1]
			}
			columns, expected = append(columns, name), expected[:0]
		}
	}
	if !slices.Contains(columns, logTimeColumn) {
		return nil
	}
	return columns
}

// detectLogColumns returns the column names of an access log. It returns nil unless at least half
// of the first lines have a time in brackets. If the lines differ, the most frequent set of columns
// is used.
func detectLogColumns(sample []byte) (best []string) {
	lines := readSample(sample[:min(len(sample), dialectSampleBytes)], len(sample) <= dialectSampleBytes, dialect{})
	lines = slices.DeleteFunc(lines[:min(len(lines), maxHeaderSearchRows)], func(r sampleRow) bool { return r.text[0] == '#' })
	seen, bestCount, matching := map[string]int{}, 0, 0
	for _, line := range lines {
		if columns := logColumnsOf(line.text); columns != nil {
			key := strings.Join(columns, " ")
			matching++
			if seen[key]++; seen[key] > bestCount || seen[key] == bestCount && len(columns) > len(best) {
				best, bestCount = columns, seen[key]
			}
		}
	}
	if 2*matching < len(lines) {
		return nil
	}
	return best
}
