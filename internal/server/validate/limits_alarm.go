package validate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// AlarmLimit is the name of the alarms that Limiter.Alarms returns.
const AlarmLimit = "limit"

const (
	// maxRejectedNames bounds the rejected names that an alarm considers for each limit. More make a
	// longer text, and with fewer, the advice may need a second round.
	maxRejectedNames = 32

	// rejectionMemory is how long an alarm considers a rejected name. It must exceed the interval at
	// which senders repeat their series.
	rejectionMemory = 15 * time.Minute

	// maxSampledMetrics bounds the label sets of a name that are searched for the label with the most
	// values. A larger sample slows every status request during the alarm.
	maxSampledMetrics = 1000

	// minLabelValues is the number of values from which an alarm advises to merge a label away. With
	// fewer, it would blame labels such as status.
	minLabelValues = 10

	// largeNameDivisor makes a name large if it has a tenth of the size of the largest one. With a higher
	// value, an alarm would advise to drop innocent names.
	largeNameDivisor = 10

	// A prefix is suspected of being followed by an ID if it has at least minNamesWithID names, with at
	// most maxItemsOfNameWithID items on average. Looser bounds would blame the prefix of a company.
	minNamesWithID       = 50
	maxItemsOfNameWithID = 20
)

// HasAlarm reports whether any limit is nearly reached.
func (l *Limiter) HasAlarm(s State) bool {
	for k, used := range reportedUsage(s) {
		if api.IsNearLimit(used, l.limits[k]) {
			return true
		}
	}
	return false
}

// Alarms returns an alarm for each limit that is nearly reached. It names the main user of the limit,
// and remedies that keep all stored values.
func (l *Limiter) Alarms(s State) (list []raftfsm.Alarm) {
	for i, used := range reportedUsage(s) {
		k, limit := limitKind(i), l.limits[i]
		if !api.IsNearLimit(used, limit) {
			continue
		}

		text := fmt.Sprintf("%d %s of at most %d: new ones are rejected at the limit", used, limitNames[k], limit)
		remedy := fmt.Sprintf("restart all members with --max-%s %d if they have the memory", limitNames[k], 2*max(used, limit))
		if k != producerLimit {
			c := l.findCulprits(s.Shares(), k, used)
			text += c.describe()
			remedy = c.advise(s.Shares(), remedy)
		}
		list = append(list, raftfsm.Alarm{Name: AlarmLimit, Text: text + "; " + remedy})
	}
	return list
}

// UsageByName is Usage with the main user of each limit.
func (l *Limiter) UsageByName(s State) (list []*dmtv1.LimitUsage) {
	for i, limit := range l.Usage(s) {
		u := &dmtv1.LimitUsage{Name: limit.GetName(), Used: limit.GetUsed(), Limit: limit.GetLimit()}
		list = append(list, u)
		if limitKind(i) == producerLimit {
			continue
		}

		largest := s.Shares().Largest(liveKinds[i])
		u.LargestName, u.LargestNameUsed = largest.Name, uint64(largest.NameSize)
		if largest.PrefixSize > largest.NameSize {
			u.Pattern, u.PatternUsed = share.Pattern(largest.Prefix), uint64(largest.PrefixSize)
		}
	}
	return list
}

// culprits holds the names that fill a limit.
type culprits struct {
	limit    limitKind
	largest  share.Largest // zero if the largest name seems innocent
	rejected []string
}

func (l *Limiter) findCulprits(index share.Index, k limitKind, used int64) culprits {
	c := culprits{limit: k, largest: index.Largest(liveKinds[k]), rejected: l.listRejectedNames(k)}

	// Many unrelated names may explode together, each smaller than an established one.
	isDominant := c.largest.Prefix != "" || 2*int64(c.largest.NameSize) > used
	if !isDominant && len(c.rejected) > 0 && !slices.Contains(c.rejected, c.largest.Name) {
		c.largest = share.Largest{}
	}
	return c
}

func (c *culprits) describe() string {
	var text string
	if c.largest.NameSize > 1 {
		noun := limitNames[c.limit]
		if c.limit == metricLimit {
			noun = "label sets"
		}
		text = fmt.Sprintf("; %d of them are %s of %s", c.largest.NameSize, noun, c.largest.Name)
	}
	if c.largest.PrefixSize > c.largest.NameSize {
		text += fmt.Sprintf("; the names %s have %d in all", share.Pattern(c.largest.Prefix), c.largest.PrefixSize)
	}

	const maxListed = 3
	if len(c.rejected) > 0 {
		text += "; recently rejected: " + strings.Join(c.rejected[:min(len(c.rejected), maxListed)], ", ")
	}
	if len(c.rejected) > maxListed {
		text += " and others"
	}
	return text
}

// advise returns the remedy for the likely cause. raise is the advice to raise the limit.
func (c *culprits) advise(index share.Index, raise string) string {
	const forImports = "for OTLP and remote write, restart all members with %s %s (stored values are kept); " +
		"otherwise remove the %s in the sender, and %s"

	largest := c.largest
	hasIDInName := largest.Prefix != "" && largest.Names >= max(minNamesWithID, largest.PrefixSize/maxItemsOfNameWithID)
	switch {
	case !hasIDInName && largest.NameSize < minLabelValues && len(c.rejected) == 0:
		return raise
	case c.limit == streamLimit: // a merged label keeps its streams, and no rule ends a stream
		text := "remove the path or ID in the sender, and, as its old streams count for an hour, " + raise
		patterns := c.listLargeNames(index)
		if hasIDInName {
			patterns = []string{share.Pattern(largest.Prefix)}
		}
		if len(patterns) == 0 {
			return text
		}
		return fmt.Sprintf("%s; to drop its points until then, add --ignore-metrics %s (stored values are kept)",
			text, shell.Quote(strings.Join(patterns, ",")))
	case hasIDInName:
		return fmt.Sprintf(forImports, "--ignore-metrics", shell.Quote(share.Pattern(largest.Prefix)), "ID from these names", raise)
	}

	if rules := findMergeRules(index, c.limit, c.listNames()); len(rules) > 0 {
		return fmt.Sprintf(forImports, "--merge-labels", shell.Quote(strings.Join(rules, ",")), "label", raise)
	}
	return "remove any path or ID from these names, their labels and their nodes in the sender, and " + raise
}

// listNames returns the largest name and the rejected ones, sorted.
func (c *culprits) listNames() []string {
	names := slices.Clone(c.rejected)
	if c.largest.Name != "" && !slices.Contains(names, c.largest.Name) {
		names = append(names, c.largest.Name)
	}
	slices.Sort(names)
	return names
}

// listLargeNames omits from listNames the small names, which may have been rejected only for their prefix.
func (c *culprits) listLargeNames(index share.Index) []string {
	return slices.DeleteFunc(c.listNames(), func(name string) bool {
		size := index.Sizes(liveKinds[c.limit], name, share.Source{}).Name
		return size < max(minLabelValues, c.largest.NameSize/largeNameDivisor)
	})
}

// findMergeRules returns rules of --merge-labels that shrink the given names. Names with the same
// first prefix share a rule, because a name that was rejected from the start has no label sets to examine.
func findMergeRules(index share.Index, k limitKind, names []string) (rules []string) {
	if k == nodeLimit {
		return nil
	}

	metricsByName := make(map[string][]window.Metric)
	for _, m := range index.OpenMetrics(func(name string) bool { return slices.Contains(names, name) }) {
		metricsByName[m.Name()] = append(metricsByName[m.Name()], m)
	}

	namesByPrefix := make(map[string][]string)
	for _, name := range names {
		first := name
		for _, prefix := range share.Prefixes(name) {
			first = prefix
			break
		}
		namesByPrefix[first] = append(namesByPrefix[first], name)
	}

	for _, related := range namesByPrefix {
		largest := slices.MaxFunc(related, func(a, b string) int {
			return cmp.Compare(len(metricsByName[a]), len(metricsByName[b]))
		})

		// There may be no such label, or one that cannot be merged, such as instance.
		rule := commonPattern(related) + ":" + findWidestLabel(index, k, metricsByName[largest])
		if _, err := intake.ParseMergeRules([]string{rule}); err == nil {
			rules = append(rules, rule)
		}
	}
	slices.Sort(rules)
	return rules
}

// commonPattern returns the narrowest pattern of --merge-labels that matches all names.
func commonPattern(names []string) string {
	first, last := slices.Min(names), slices.Max(names)
	if first == last {
		return first
	}

	n := 0
	for n < len(first) && first[n] == last[n] {
		n++
	}
	return first[:n] + "*"
}

// findWidestLabel returns the label with the most values in a sample of the metrics, or "" if it has
// few. For the limit on series, it skips labels with one value on each node, such as pod.
func findWidestLabel(index share.Index, k limitKind, metrics []window.Metric) string {
	values := make(map[string]map[string]bool)
	valueOnNode := make(map[[2]string]string)
	variesOnNode := make(map[string]bool)

	for i := 0; i < len(metrics); i += 1 + len(metrics)/maxSampledMetrics {
		series := index.OpenSeries(metrics[i], 1)
		if len(series) == 0 {
			continue
		}

		for _, l := range metrics[i].Labels() {
			if values[l.Name] == nil {
				values[l.Name] = make(map[string]bool)
			}
			values[l.Name][l.Value] = true

			key := [2]string{l.Name, series[0].Node}
			if previous, ok := valueOnNode[key]; ok && previous != l.Value {
				variesOnNode[l.Name] = true
			}
			valueOnNode[key] = l.Value
		}
	}

	widest, most := "", minLabelValues-1
	for _, label := range slices.Sorted(maps.Keys(values)) {
		if n := len(values[label]); n > most && (k == metricLimit || variesOnNode[label]) {
			widest, most = label, n
		}
	}
	return strings.TrimPrefix(widest, window.ResourcePrefix)
}

// rejectedNames holds the time of the last rejection of at most maxRejectedNames names.
type rejectedNames map[string]time.Time

func (r rejectedNames) add(name string, now time.Time) {
	_, isKnown := r[name]
	if !isKnown && len(r) == maxRejectedNames {
		r.expire(now)
	}
	if isKnown || len(r) < maxRejectedNames {
		r[strings.Clone(name)] = now
	}
}

func (r rejectedNames) expire(now time.Time) {
	maps.DeleteFunc(r, func(_ string, at time.Time) bool { return now.Sub(at) > rejectionMemory })
}

// listRejectedNames returns the names that limit k has recently rejected, sorted. It forgets the others.
func (l *Limiter) listRejectedNames(k limitKind) []string {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.rejectedNames[k].expire(l.now())
	return slices.Sorted(maps.Keys(l.rejectedNames[k]))
}
