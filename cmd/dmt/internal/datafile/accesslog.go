package datafile

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// An access log has fields separated by spaces, a time in brackets, and text in quotes. It has
// no header, so its columns get the names of the combined format of nginx and Apache.
//
// The time counts as two columns and the request as three. Up to the number of bytes, the
// columns therefore have the numbers that awk gives them.
const (
	logTime   = "time_local"
	logZone   = "time_zone"
	logMethod = "method"
)

// nextLogField cuts the first field off a line. Spaces in brackets and quotes belong to the
// field, and so do those in a list of nginx, such as the upstream times "0.1, 0.2 : 0.3".
func nextLogField(line string) (field, rest string) {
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
		case strings.HasPrefix(line[i:], " : "):
			i += 2
		case c == ' ' && (i == 0 || line[i-1] != ','):
			return line[:i], strings.TrimLeft(line[i:], " ")
		}
	}
	return line, ""
}

// enclosed returns s without the two characters around it, if it has them.
func enclosed(s string, opening, closing byte) (string, bool) {
	if len(s) >= 2 && s[0] == opening && s[len(s)-1] == closing {
		return s[1 : len(s)-1], true
	}
	return s, false
}

// splitLogLine appends the cells of a line to cells, which must be empty.
func splitLogLine(cells []string, line string, columns []string) []string {
	for rest := strings.TrimLeft(line, " "); rest != ""; {
		var field string
		field, rest = nextLogField(rest)
		name, next := "", ""
		if i := len(cells); i < len(columns) {
			name, next = columns[i], columns[min(i+1, len(columns)-1)]
		}
		if len(field) > len(name) && field[len(name)] == '=' && strings.HasPrefix(field, name) {
			field, name = field[len(name)+1:], ""
		}
		field, _ = enclosed(field, '"', '"')
		switch name {
		case logTime:
			if field, _ = enclosed(field, '[', ']'); next == logZone {
				date, zone, _ := strings.Cut(field, " ")
				cells, field = append(cells, date), zone
			}
		case logMethod:
			method, target, _ := strings.Cut(field, " ")
			if field = ""; strings.Contains(target, " HTTP/") {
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
	logRequest = regexp.MustCompile(`^"[A-Z]+ \S.*"$`)
	logKey     = regexp.MustCompile(`^([A-Za-z_][\w.-]{0,63})=`)
)

// logColumnsOf names the columns of a line, or returns nil if it has no time in brackets.
// Columns without a known meaning are named by their key, as in rt=0.25, or their number.
func logColumnsOf(line string) []string {
	var columns, expected []string
	for rest := strings.TrimLeft(line, " "); rest != ""; {
		var field string
		field, rest = nextLogField(rest)
		inner, inBrackets := enclosed(field, '[', ']')
		_, quoted := enclosed(field, '"', '"')
		timed := slices.Contains(columns[:min(len(columns), maxListed)], logTime)
		switch {
		case !timed && (len(columns) == maxListed || !inBrackets && kindOf(field).isTime()):
			return nil
		case !timed && inBrackets && kindOf(inner) == aDate:
			if len(columns) == 3 {
				columns = []string{"remote_addr", "ident", "remote_user"}
			}
			if columns = append(columns, logTime); strings.Contains(inner, " ") {
				columns = append(columns, logZone)
			}
		case expected == nil && logRequest.MatchString(field):
			columns = append(columns, logMethod, "path", "protocol")
			expected = []string{"status", "bytes", "referer", "user_agent"}
		case len(expected) > 2 && (isDigits(field) || field == "-"), len(expected) > 0 && len(expected) <= 2 && quoted:
			columns, expected = append(columns, expected[0]), expected[1:]
		default:
			name := strconv.Itoa(len(columns) + 1)
			if m := logKey.FindStringSubmatch(field); m != nil {
				name = m[1]
			}
			columns, expected = append(columns, name), expected[:0]
		}
	}
	if !slices.Contains(columns, logTime) {
		return nil
	}
	return columns
}

// detectLogColumns returns the columns of an access log, or nil unless at least half of the
// first lines have a time in brackets. The most frequent form of a line decides.
func detectLogColumns(sample []byte) (best []string) {
	lines := readSample(sample[:min(len(sample), topSize)], len(sample) <= topSize, dialect{})
	lines = slices.DeleteFunc(lines[:min(len(lines), headerWithin)], func(r record) bool { return r.text[0] == '#' })
	seen, most, matching := map[string]int{}, 0, 0
	for _, line := range lines {
		if columns := logColumnsOf(line.text); columns != nil {
			key := strings.Join(columns, " ")
			matching++
			if seen[key]++; seen[key] > most || seen[key] == most && len(columns) > len(best) {
				best, most = columns, seen[key]
			}
		}
	}
	if 2*matching < len(lines) {
		return nil
	}
	return best
}
