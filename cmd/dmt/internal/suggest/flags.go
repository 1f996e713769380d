package suggest

import (
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// synonyms maps the flags of other tools to those of dmt.
var synonyms = map[string]string{
	"since": "last", "window": "last", "duration": "last", "range": "last",
	"start": "from", "end": "to", "until": "to", "interval": "step", "timezone": "tz", "time-zone": "tz", "zone": "tz",
	"q": "quantile", "p": "quantile", "percentile": "quantile", "percentiles": "quantile",
	"by": "group-by", "group": "group-by", "groupby": "group-by",
	"limit": "top", "topk": "top", "n": "top", "sort-by": "sort", "order-by": "sort",
	"instance": "node", "host": "node",
	"le": "at-most", "threshold": "at-most", "target": "objective",
	"format": "output", "server": "addr", "url": "addr",
}

// correctFlags corrects the names and values of flags, and turns a quantile among the arguments into a flag.
func (l *commandLine) correctFlags() {
	if last := len(l.args) - 1; last > 0 && l.cmd.ValidateArgs(l.args) != nil {
		if _, err := display.ParseQuantile(correctQuantile(l.args[last])); err == nil {
			l.add("quantile", l.args[last])
			l.args = l.args[:last]
			l.isCorrected = true
		}
	}

	given := l.flags
	hasStep := l.has("step")
	l.flags = nil

	for _, f := range given {
		if l.isReadOnly() && l.takesSelector() && !l.accepts(f.name) && l.addCondition(f) {
			continue
		}
		if !l.accepts(f.name) || f.name == "range" && !hasStep {
			f = l.correctName(f)
			l.isSourceGuessed = l.isSourceGuessed || isSourceFlag(f.name)
			l.isCorrected = true
		}

		switch {
		case !f.hasValue || !l.isReadOnly() || groupsByTime(f):
			l.flags = append(l.flags, f)
		case f.name == "by" || f.name == "group-by":
			l.addGroups(f)
		case f.name == "stat" && f.value == "count" && slices.Contains(given, flagArg{name: "output", value: "value", hasValue: true}):
			l.reason = "the count is a column of -o csv, and -o value prints only quantiles and statistics"
			l.flags, l.isCorrected = given, false
			return
		case f.name == "stat" && f.value == "count":
			l.reason = "every result has the count"
			l.isCorrected = true
		case f.name == "quantile":
			l.addQuantiles(f.value)
		default:
			value := correctValue(f.name, f.value)
			l.isCorrected = l.isCorrected || value != f.value
			l.add(f.name, value)
		}
	}
}

// addCondition moves a flag such as --label route=/pay into the selector, and reports whether it has.
func (l *commandLine) addCondition(f flagArg) bool {
	if !slices.Contains([]string{"label", "l", "match", "filter", "where"}, f.name) || len(l.args) == 0 {
		return false
	}

	sel, err := window.ParseSelector(l.args[0])
	added, ok := translate.PromQL("x{" + f.value + "}")
	if err != nil || !ok || len(added.Conditions) == 0 {
		return false
	}

	q := translate.FromSelector(sel)
	q.Conditions = append(q.Conditions, added.Conditions...)
	l.setQuery(0, q.ResolveNodes(nil))
	return true
}

var percentileFlag = lazy.Regexp(`^p[\d.]+$`)

// correctName returns f unchanged if it resembles no flag.
func (l *commandLine) correctName(f flagArg) flagArg {
	if percentileFlag().MatchString(f.name) && !f.hasValue {
		return flagArg{"quantile", f.name, true}
	}
	if _, err := window.ParseDuration(f.value); err != nil && f.name == "since" {
		f.name = "from"
		return f
	}
	if name := synonyms[f.name]; name != "" {
		f.name = name
		if name == "addr" {
			f.value = strings.TrimSuffix(strings.TrimPrefix(f.value, "http://"), "/")
		}
		return f
	}
	if queryCommand(l.cmd).Flags().Lookup(f.name) != nil {
		return f
	}

	var names []string
	l.cmd.Flags().VisitAll(func(flag *pflag.Flag) { names = append(names, flag.Name) })
	similar := cli.SimilarNames(f.name, names)

	// The value of a flag such as --token is a secret, which a suggestion must not repeat.
	if len(similar) == 1 && (similar[0] != "token-file" || strings.HasSuffix(f.name, "file")) {
		f.name = similar[0]
	}
	return f
}

var timeGroup = lazy.Regexp(`(?i)(^|,)(hour|weekday)s?(,|$)`)

// groupsByTime reports whether f is a flag such as --by hour, which probably names no label.
func groupsByTime(f flagArg) bool { return f.name == "by" && timeGroup().MatchString(f.value) }

// rejectsTimeGroup reports whether f groups by time, but is none of the command's choices.
func (l *commandLine) rejectsTimeGroup(f flagArg) bool {
	by := l.cmd.Flags().Lookup("by")
	choice := strings.Replace(f.value, "hour,weekday", "weekday,hour", 1)
	return groupsByTime(f) && (by == nil || !slices.Contains(strings.Split(by.Value.Type(), "|"), choice))
}

// addGroups divides the value of --by or --group-by between these two flags. In --group-by, "node" and
// "instance" may be labels.
func (l *commandLine) addGroups(f flagArg) {
	isSeparator := func(r rune) bool { return strings.ContainsRune(" ,()", r) }
	before := len(l.flags)

	var labels []string
	for _, label := range strings.FieldsFunc(f.value, isSeparator) {
		switch {
		case f.name == "group-by" && l.accepts("group-by"):
			labels = append(labels, label)
		case translate.IsNodeLabel(label) || label == "nodes":
			l.add("by", "node")
		case label != "le":
			labels = append(labels, label)
		}
	}
	if len(labels) > 0 {
		l.add("group-by", strings.Join(labels, ","))
	}

	l.isCorrected = l.isCorrected || !slices.Equal(l.flags[before:], []flagArg{f})
}

var statByWord = map[string]string{"mean": "mean", "avg": "mean", "average": "mean", "sum": "sum"}

func (l *commandLine) addQuantiles(list string) {
	var quantiles []string
	for text := range strings.SplitSeq(list, ",") {
		if stat := statByWord[text]; stat != "" {
			l.add("stat", stat)
		} else {
			quantiles = append(quantiles, correctQuantile(text))
		}
	}

	corrected := strings.Join(quantiles, ",")
	if corrected != "" {
		l.add("quantile", corrected)
	}
	l.isCorrected = l.isCorrected || corrected != list
}

var (
	quantileByWord = map[string]string{"median": "p50", "med": "p50", "min": "0", "max": "1"}
	percentile     = lazy.Regexp(`^[pq]?([\d.]+)(th|p)?$`)
)

// correctQuantile returns the quantile that an invalid text resembles, or else the text.
func correctQuantile(text string) string {
	if q, err := display.ParseQuantile(text); err == nil && q <= 1 {
		return text
	}

	word := strings.ToLower(strings.TrimSpace(text))
	if q := quantileByWord[word]; q != "" {
		return q
	}

	m := percentile().FindStringSubmatch(word)
	if m == nil {
		return text
	}
	switch number, err := strconv.ParseFloat(m[1], 64); {
	case err != nil:
	case number < 1:
		return m[1]
	case number <= 100:
		return "p" + m[1]
	case strings.HasPrefix(m[1], "99") && !strings.Contains(m[1], "."):
		return "p99." + m[1][2:]
	}
	return text
}

// correctValue returns the value that an invalid one resembles, or else the value.
func correctValue(flag, value string) string {
	switch flag {
	case "objective":
		if _, err := window.ParseShare(value); err != nil {
			if _, err := window.ParseShare(value + "%"); err == nil {
				return value + "%"
			}
		}
	case "step":
		if _, err := strconv.ParseUint(value, 10, 32); err == nil {
			return value + "s"
		}
	case "stat":
		if stat := statByWord[value]; stat != "" {
			return stat
		}
	case "sort":
		if value != "min" && value != "max" && value != "median" {
			return correctQuantile(correctValue("stat", value))
		}
	}
	return value
}
