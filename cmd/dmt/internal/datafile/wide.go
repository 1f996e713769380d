package datafile

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// A wide file has one column of values for each node.

// hasColumnPerNode reports whether each numeric column is a node. Without --wide, the file must
// have no text columns, and the column names must look like node names.
func (g *columnGuesser) hasColumnPerNode() bool {
	if g.Wide {
		return true
	}
	if g.nodeColumn >= 0 || g.valueColumn >= 0 || g.Node != "" || g.isAccessLog || len(g.unassignedColumns(false, func(i int) bool { return g.columnKinds[i] == kindText })) > 0 {
		return false
	}
	var names []string
	for _, i := range g.unassignedColumns(false, func(i int) bool { return g.isNumberColumn(i) || g.columnKinds[i] == kindNumberWithUnit }) {
		names = append(names, g.header[i])
	}
	return looksLikeNodes(names) && (len(names) > 1 || nodeFromLabelInColumnName(names[0]) != "")
}

// nonNodeColumnMask returns one flag per column, for a file with one column per node. The flag is
// true if the column holds something other than a node's values, such as the time.
func (g *columnGuesser) nonNodeColumnMask() []bool {
	skip := make([]bool, len(g.header))
	for i, name := range g.header {
		skip[i] = g.isColumnAssigned(i) || g.columnKinds[i] == kindText || name == "" && g.columnKinds[i] == kindMissing
		// In a file of rejected rows, use the node columns of the original file. Detection would
		// fail, because invalid cells can make a node's column look like text.
		if g.formatOfOriginalFile != nil && g.formatOfOriginalFile.hasColumnPerNode {
			skip[i] = g.isColumnAssigned(i) || slices.Contains(g.formatOfOriginalFile.nonNodeColumns, i)
		}
	}
	return skip
}

// looksLikeNodes reports whether the column names identify nodes. Either all are host names, or all
// name the same quantity with a different node label, as in up{instance="web-1"}.
func looksLikeNodes(names []string) bool {
	labels, stems := map[string]bool{}, map[string]int{}
	for _, name := range names {
		labels[nodeFromLabelInColumnName(name)] = true
		stems[strings.TrimRight(trimUnitSuffix(name), "0123456789")]++
	}
	if len(names) == 0 || !labels[""] {
		return len(names) > 0 && len(labels) == len(names) &&
			!slices.ContainsFunc(names, func(name string) bool { return quantityInColumnName(name) != quantityInColumnName(names[0]) })
	}
	return !slices.ContainsFunc(names, func(name string) bool { return !isHostName(trimUnitSuffix(name), stems) })
}

var (
	// measurementWordPattern matches names that contain a word typical of measurements, such as cpu
	// or p99.
	measurementWordPattern = lazy.Regexp(`(?i)^(.*[^a-z])?(t?p\d\d+|pm\d+|pct|ldavg|field|col|column|\d\d+(th|%)|min|max|avg|average|mean|median|sum|total|count|rate|cpu|load|mem|memory|disk|usage|used|free|idle|user|system|core|temp|http|read|write|rx|tx|eth|requests?|errors?|bytes|packets|latency|duration|temperature|status|code|size|id|port|pid)([^a-z].*)?$`)
	// numberedHostPattern matches web-1, "Server 2", api-7d9f8-x2k, eu-west-1a, fra01, redis1 and
	// web:9100.
	numberedHostPattern = lazy.Regexp(`(?i)^[\pL\x{FFFD}][\pL\x{FFFD}\d_-]*(-\pL*\d[\pL\d-]*|[ _]\d+|0\d+|:\d+)$|^\pL{4,}\d+$`)
	// roleHostPattern matches names made of common host role words, such as db1, k8s-master or
	// db.prod.
	roleHostPattern = lazy.Regexp(`(?i)^((web|www|db|pg|zk|app|api|node|host|srv|server|k8s|master|worker|primary|replica|cache|proxy|lb|gw|ns|mx|vm|pc|prod|staging|dev|test)(\d+\pL?)?[._-]?)+$`)
	// domainNamePattern matches names that end in a common or two-letter top-level domain.
	domainNamePattern      = lazy.Regexp(`(?i)^([\pL\d-]+\.)+(com|org|net|edu|gov|dev|app|cloud|local|localdomain|internal|lan|corp|home|example|test|[a-z]{2})$`)
	nonDomainSuffixPattern = lazy.Regexp(`(?i)^[^.]+\.(in|up|ok|ms|ns|us|kb|mb|gb)$`)
	hostPortPattern        = lazy.Regexp(`^(.*[.\]].*):\d+$`)
)

// isHostName reports whether a column name is an IP address, a URL, a domain name or a numbered
// host such as web-1. A short name such as co2 needs a sibling such as co3. To find siblings, stems
// counts the column names without their final digits.
func isHostName(name string, stems map[string]int) bool {
	if strings.Contains(name, "://") {
		return true
	}
	host := hostPortPattern().ReplaceAllString(name, "$1")
	if _, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil {
		return true
	}
	if measurementWordPattern().MatchString(host) {
		return false
	}
	first, _, _ := strings.Cut(host, ".")
	stem := strings.TrimRight(name, "0123456789")
	return domainNamePattern().MatchString(host) && !nonDomainSuffixPattern().MatchString(host) || roleHostPattern().MatchString(first) && first != host && strings.ContainsAny(first, "0123456789") ||
		roleHostPattern().MatchString(host) && strings.ContainsAny(host, "0123456789.") || numberedHostPattern().MatchString(first) && !strings.Contains(host[len(first):], " ") ||
		stem != name && stems[stem] > 1 && len(units.SplitWords(stem)) == 1 && !isDigits(units.SplitWords(stem)[0])
}

// trimUnitSuffix removes a bracketed unit from the end of a name, so "web-1 (ms)" becomes web-1.
func trimUnitSuffix(name string) string {
	name = strings.TrimSpace(name)
	for _, at := range bracketedTextPattern().FindAllStringSubmatchIndex(name, 4) {
		if at[0] > 0 && at[1] == len(name) && isUnit(name[at[2]:at[3]]) {
			return strings.TrimSpace(name[:at[0]])
		}
	}
	return name
}

// assignNodesToColumns derives a node from the name of each value column, in a file with one column
// per node. The node is normally the whole name. If every name has a distinct label such as
// instance="web-1", the node is the label's value.
func (c *columnIndexes) assignNodesToColumns(header []string, skip []bool) error {
	c.nodeByColumn, c.unitByColumn = make([]string, len(header)), make([]units.Mention, len(header))
	labelValues := make([]string, len(header))
	seen, labels, allHaveUnits := map[string]int{}, map[string]bool{}, true
	for i, name := range header {
		if skip[i] {
			continue
		}
		if first, again := seen[name]; again {
			return ambiguousFormatErrorf("the columns %d and %d are both %.80q: choose one with --value-column %d --node NAME, without --wide", first+1, i+1, name, first+1)
		}
		seen[name] = i
		c.nodeByColumn[i], labelValues[i] = name, nodeFromLabelInColumnName(name)
		labels[labelValues[i]] = true
		c.unitByColumn[i] = unitInName(quantityInColumnName(name))
		allHaveUnits = allHaveUnits && c.unitByColumn[i].Known != ""
	}
	if len(seen) == 0 {
		return fmt.Errorf("no column of numbers beside the time in %s", quoteList(header))
	}
	if len(labels) == len(seen) && !labels[""] {
		c.nodeByColumn = labelValues
		return nil
	}
	assignedNodes := map[string]bool{}
	c.nodeWithUnitByColumn = map[int]string{}
	for _, i := range c.valueColumns() {
		// A node name may end in something that looks like a unit: in web-us, "us" is a region. So
		// if some columns have no unit, accept only a unit in brackets, and never "us".
		if !allHaveUnits && (strings.EqualFold(c.unitByColumn[i].Known, "us") || trimUnitSuffix(header[i]) == strings.TrimSpace(header[i])) {
			c.unitByColumn[i] = units.Mention{}
		} else if name := trimUnitSuffix(header[i]); name != strings.TrimSpace(header[i]) {
			c.nodeByColumn[i] = name
			c.nodeWithUnitByColumn[i], _ = normaliseName(header[i]) // an invalid name is reported for the node
		}
		if assignedNodes[c.nodeByColumn[i]] {
			return ambiguousFormatErrorf("two columns are for the node %.80q: choose one with --value-column %d --node NAME, without --wide", c.nodeByColumn[i], i+1)
		}
		assignedNodes[c.nodeByColumn[i]] = true
	}
	return nil
}

// nodeLabelPattern extracts the node from a Prometheus or Grafana column name such as
// up{instance="web-1:9100",job="node"}, or from a Windows counter such as \\WEB-1\Memory\Available
// Bytes.
var nodeLabelPattern = lazy.Regexp(`[{,]\s*(?:instance|node|host|hostname)\s*[=:]\s*"?([^",}]+)"?|^\\\\([^\\]+)\\`)

func nodeFromLabelInColumnName(name string) string {
	if m := nodeLabelPattern().FindStringSubmatch(name); m != nil {
		return m[1] + m[2]
	}
	return ""
}

var nameLabelPattern = lazy.Regexp(`__name__="([^"]*)"`)

// quantityInColumnName returns the part of a column name that identifies the measured quantity,
// without the node label.
func quantityInColumnName(name string) string {
	switch m := nameLabelPattern().FindStringSubmatch(name); {
	case m != nil:
		return m[1]
	case nodeFromLabelInColumnName(name) == "":
		return name
	case strings.HasPrefix(name, `\\`):
		_, counter, _ := strings.Cut(name[2:], `\`)
		return counter
	}
	return name[:strings.IndexAny(name, "{,")]
}

// checkNodesOfWideFile raises a doubt if --wide would merge the rows of several nodes that a column names.
func (f *fileFormat) checkNodesOfWideFile(rows []sampleRow, labels []labelColumn) {
	if f.nodeByColumn == nil || f.options.NodeColumn == noColumn {
		return
	}

	for i, name := range f.columnNames {
		if !slices.Contains(nodeNames, canonicalName(name)) || f.nodeByColumn[i] != "" || f.hasRole(i, labels) {
			continue
		}
		rows := rowsBeforeSecondHeader(rows, f.columnNames)
		isOtherNode := func(r sampleRow) bool { return r.cells[i] != rows[0].cells[i] && r.cells[i] != name }
		if slices.ContainsFunc(rows, isOtherNode) {
			f.doubtf("--wide takes each column of numbers for a node, but %s has several nodes too: replace --wide with --value-column, "+
				"keep them apart with --label-column %s, or merge them with --node-column none", f.describeColumn(i), shell.Quote(columnNameOrNumber(f.columnNames, i)))
		}
	}
}
