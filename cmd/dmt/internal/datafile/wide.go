package datafile

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// A wide file has a column for each node.

// isWide reports whether each column of numbers is a node. Unless --wide says so, the file
// must have no other columns, and the names must look like nodes.
func (g *guesser) isWide() bool {
	if g.Wide {
		return true
	}
	if g.node >= 0 || g.value >= 0 || g.Node != "" || g.isLog || len(g.unused(false, func(i int) bool { return g.kinds[i] == aText })) > 0 {
		return false
	}
	var names []string
	for _, i := range g.unused(false, func(i int) bool { return g.isNumber(i) || g.kinds[i] == aQuantity }) {
		names = append(names, g.header[i])
	}
	return looksLikeNodes(names) && (len(names) > 1 || labelledNode(names[0]) != "")
}

// notNodes returns, for each column, whether a wide file has no values in it.
func (g *guesser) notNodes() []bool {
	skip := make([]bool, len(g.header))
	for i, name := range g.header {
		skip[i] = g.isUsed(i) || g.kinds[i] == aText || name == "" && g.kinds[i] == nothing
		if g.notes != nil && g.notes.wide { // the invalid cells would make a node look like text
			skip[i] = g.isUsed(i) || slices.Contains(g.notes.skipped, i)
		}
	}
	return skip
}

// looksLikeNodes reports whether all names have the label of a different node and the same
// measurement, or are all host names.
func looksLikeNodes(names []string) bool {
	labels, stems := map[string]bool{}, map[string]int{}
	for _, name := range names {
		labels[labelledNode(name)] = true
		stems[strings.TrimRight(withoutUnit(name), "0123456789")]++
	}
	if len(names) == 0 || !labels[""] {
		return len(names) > 0 && len(labels) == len(names) &&
			!slices.ContainsFunc(names, func(name string) bool { return measurementOf(name) != measurementOf(names[0]) })
	}
	return !slices.ContainsFunc(names, func(name string) bool { return !isHostName(withoutUnit(name), stems) })
}

var (
	// measureWord matches names that have the word of a measurement.
	measureWord = regexp.MustCompile(`(?i)^(.*[^a-z])?(t?p\d\d+|pm\d+|pct|ldavg|field|col|column|\d\d+(th|%)|min|max|avg|average|mean|median|sum|total|count|rate|cpu|load|mem|memory|disk|usage|used|free|idle|user|system|core|temp|http|read|write|rx|tx|eth|requests?|errors?|bytes|packets|latency|duration|temperature|status|code|size|id|port|pid)([^a-z].*)?$`)
	// numberedHost matches web-1, "Server 2", api-7d9f8-x2k, eu-west-1a, fra01, redis1 and web:9100.
	numberedHost = regexp.MustCompile(`(?i)^[\pL\x{FFFD}][\pL\x{FFFD}\d_-]*(-\pL*\d[\pL\d-]*|[ _]\d+|0\d+|:\d+)$|^\pL{4,}\d+$`)
	// roleHost matches names that consist of the usual words for hosts: db1, k8s-master, db.prod.
	roleHost = regexp.MustCompile(`(?i)^((web|www|db|pg|zk|app|api|node|host|srv|server|k8s|master|worker|primary|replica|cache|proxy|lb|gw|ns|mx|vm|pc|prod|staging|dev|test)(\d+\pL?)?[._-]?)+$`)
	// domainName matches names below a usual top-level domain or that of a country.
	domainName = regexp.MustCompile(`(?i)^([\pL\d-]+\.)+(com|org|net|edu|gov|dev|app|cloud|local|localdomain|internal|lan|corp|home|example|test|[a-z]{2})$`)
	notCountry = regexp.MustCompile(`(?i)^[^.]+\.(in|up|ok|ms|ns|us|kb|mb|gb)$`)
	hostPort   = regexp.MustCompile(`^(.*[.\]].*):\d+$`)
)

// isHostName reports whether a name is an address, a URL, a domain name or a numbered host. Letters
// and a number, such as co2, are a host only if other columns have the same letters.
func isHostName(name string, stems map[string]int) bool {
	if strings.Contains(name, "://") {
		return true
	}
	host := hostPort.ReplaceAllString(name, "$1")
	if _, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil {
		return true
	}
	if measureWord.MatchString(host) {
		return false
	}
	first, _, _ := strings.Cut(host, ".")
	stem := strings.TrimRight(name, "0123456789")
	return domainName.MatchString(host) && !notCountry.MatchString(host) || roleHost.MatchString(first) && first != host && strings.ContainsAny(first, "0123456789") ||
		roleHost.MatchString(host) && strings.ContainsAny(host, "0123456789.") || numberedHost.MatchString(first) && !strings.Contains(host[len(first):], " ") ||
		stem != name && stems[stem] > 1 && len(splitWords(stem)) == 1 && !isDigits(splitWords(stem)[0])
}

// withoutUnit returns a name without a unit in brackets at its end: "web-1 (ms)" is web-1.
func withoutUnit(name string) string {
	name = strings.TrimSpace(name)
	for _, at := range bracketed.FindAllStringSubmatchIndex(name, 4) {
		if at[0] > 0 && at[1] == len(name) && isUnit(name[at[2]:at[3]]) {
			return strings.TrimSpace(name[:at[0]])
		}
	}
	return name
}

// setWide names the node of each column that is not skipped, by its label if those differ.
func (c *columns) setWide(header []string, skip []bool) error {
	c.nodes, c.nodeUnits = make([]string, len(header)), make([]statedUnit, len(header))
	short := make([]string, len(header))
	seen, labels, allHaveUnits := map[string]int{}, map[string]bool{}, true
	for i, name := range header {
		if skip[i] {
			continue
		}
		if first, again := seen[name]; again {
			return ambiguousf("the columns %d and %d are both %.80q: choose one with --value-column %d --node NAME, without --wide", first+1, i+1, name, first+1)
		}
		seen[name] = i
		c.nodes[i], short[i] = name, labelledNode(name)
		labels[short[i]] = true
		c.nodeUnits[i] = unitInName(measurementOf(name))
		allHaveUnits = allHaveUnits && c.nodeUnits[i].known != ""
	}
	if len(seen) == 0 {
		return fmt.Errorf("no column of numbers beside the time in %s", list(header))
	}
	if len(labels) == len(seen) && !labels[""] {
		c.nodes = short
		return nil
	}
	bare := map[string]bool{}
	for _, i := range c.valueColumns() {
		// In web-us and "web (us)" beside web-eu, "us" is no unit.
		if !allHaveUnits && (strings.EqualFold(c.nodeUnits[i].known, "us") || withoutUnit(header[i]) == strings.TrimSpace(header[i])) {
			c.nodeUnits[i] = statedUnit{}
		} else if name := withoutUnit(header[i]); name != strings.TrimSpace(header[i]) {
			c.nodes[i] = name
		}
		if bare[c.nodes[i]] {
			return ambiguousf("two columns are for the node %.80q: choose one with --value-column %d --node NAME, without --wide", c.nodes[i], i+1)
		}
		bare[c.nodes[i]] = true
	}
	return nil
}

// nodeLabel matches the node in the column names of Prometheus and Grafana,
// up{instance="web-1:9100",job="node"}, and of Windows, \\WEB-1\Memory\Available Bytes.
var nodeLabel = regexp.MustCompile(`[{,]\s*(?:instance|node|host|hostname)\s*[=:]\s*"?([^",}]+)"?|^\\\\([^\\]+)\\`)

func labelledNode(name string) string {
	if m := nodeLabel.FindStringSubmatch(name); m != nil {
		return m[1] + m[2]
	}
	return ""
}

var nameLabel = regexp.MustCompile(`__name__="([^"]*)"`)

// measurementOf returns the part of a column's name that is not the label of its node.
func measurementOf(name string) string {
	switch m := nameLabel.FindStringSubmatch(name); {
	case m != nil:
		return m[1]
	case labelledNode(name) == "":
		return name
	case strings.HasPrefix(name, `\\`):
		_, counter, _ := strings.Cut(name[2:], `\`)
		return counter
	}
	return name[:strings.IndexAny(name, "{,")]
}
