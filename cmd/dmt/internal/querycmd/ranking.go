package querycmd

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Ranking holds --sort and --top, which order the groups of a query from the largest to the smallest. A
// group is a combination of labels and a node. Among equal values, the larger mean comes first.
type Ranking struct {
	cmd *cobra.Command
	key string
	top int

	compare func(a, b window.Result) int // ascending; set by Apply
}

// Flags declares --sort and --top.
func (r *Ranking) Flags(cmd *cobra.Command) {
	r.cmd = cmd
	cmd.Flags().StringVar(&r.key, "sort", "", "order groups or nodes by this `key`, largest first: a quantile, count, min, max, mean or sum")
	cmd.Flags().IntVar(&r.top, "top", 0, "show only the first `number` groups or nodes, by --sort or the first quantile")

	words := []string{"p50", "p99", "count", "min", "max", "mean", "sum"}
	cli.Must(cmd.RegisterFlagCompletionFunc("sort", cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)))
}

// IsSet reports whether one of the flags is given.
func (r *Ranking) IsSet() bool { return r.key != "" || r.cmd.Flags().Changed("top") }

// Apply validates the flags, and adds the key to q if q does not compute it.
func (r *Ranking) Apply(q *window.Query) error {
	switch {
	case r.cmd.Flags().Changed("top") && r.top < 1:
		return cli.Usagef("--top: %d is less than 1", r.top)
	case !q.ByNode && !q.ByWeekPart() && len(q.GroupBy) == 0:
		return cli.Usagef("--sort and --top rank groups: add --group-by LABEL or --by node")
	case q.HasSteps() && r.top == 0:
		return cli.Usagef("--sort with --step needs --top")
	}

	switch r.key {
	case "":
		r.sortByQuantile(q, q.Quantiles[0])
	case "count":
		r.compare = func(a, b window.Result) int { return cmp.Compare(a.Count, b.Count) }
	case "min":
		r.sortByNumber(q, func(r window.Result) sketch.Real { return r.Min.Real() })
	case "max":
		r.sortByNumber(q, func(r window.Result) sketch.Real { return r.Max.Real() })
	default:
		if stat, err := window.ParseStat(r.key); err == nil {
			i := indexOrAppend(&q.Stats, stat)
			r.sortByNumber(q, func(r window.Result) sketch.Real { return r.Stats[i].Value })
			return nil
		}

		quantile, ok := display.ParseQuantileName(r.key)
		if !ok {
			return cli.Usagef("--sort: %q is not a quantile such as p99, nor count, min, max, mean or sum", r.key)
		}
		r.sortByQuantile(q, quantile)
	}
	return nil
}

// sortByQuantile also replaces the default median of q.
func (r *Ranking) sortByQuantile(q *window.Query, quantile float64) {
	if !r.cmd.Flags().Changed("quantile") {
		q.Quantiles = nil
	}
	indexOrAppend(&q.Quantiles, quantile)
	r.compare = plot.OrderByQuantile(q.Metric.Name(), quantile)
}

func (r *Ranking) sortByNumber(q *window.Query, number func(window.Result) sketch.Real) {
	r.compare = plot.OrderResults(q.Metric.Name(), func(r window.Result) plot.Ranked { return plot.Ranked{Value: number(r)} })
}

func indexOrAppend[T comparable](list *[]T, v T) int {
	if !slices.Contains(*list, v) {
		*list = append(slices.Clip(*list), v)
	}
	return slices.Index(*list, v)
}

// Source runs a query, and yields its result in one or more parts. It may end with client.ErrNoData.
type Source func(window.Query) iter.Seq2[window.Answer, error]

// Query returns the results of the first groups in their order, and the number of all groups. Groups are
// ranked over the whole window, so a query with steps is run twice. Apart from the part that is being
// read, Query holds only the results that it may return.
func (r *Ranking) Query(source Source, q window.Query) (answer window.Answer, groups int, err error) {
	whole, err := withoutSteps(source, q)
	if err != nil {
		return answer, 0, err
	}

	first := leaders{Ranking: r}
	answer, groups, withLabel, err := first.read(source(whole))

	// Means cost about half as much again as the query, so they are read only to break a tie.
	withMean := plot.WithMean(whole)
	if err == nil && r.key != "count" && len(withMean.Stats) > len(whole.Stats) && r.hasTie(answer.Results) {
		if whole.Period == "" { // the present has moved on, and all time depends on the nodes
			withMean.Span, withMean.Offset = answer.Span, 0
		}
		if nodes := first.contenders(); whole.ByNode && len(nodes) <= maxContenders {
			withMean.Nodes, withMean.Exclude, withMean.NodeSyntax = lists.SortedSet(nodes), nil, window.LiteralNodes
		}

		if again, _, _, errAgain := (&leaders{Ranking: r}).read(source(withMean)); !isTooMany(errAgain) {
			answer.Results, err = again.Results, errAgain
		}
		for i, result := range answer.Results {
			answer.Results[i].Stats = result.Stats[:len(whole.Stats)]
		}
	}
	if r.top > 0 && len(answer.Results) > r.top {
		answer.Results = answer.Results[:r.top]
	}

	// Even without data, only the second result describes a calendar step.
	if err != nil && !errors.Is(err, client.ErrNoData) || !q.HasSteps() || groups == 0 && q.CalendarStep == 0 {
		return answer, groups, err
	}

	rankByGroup := make(map[string]int)
	for rank, result := range answer.Results {
		rankByGroup[groupOf(result)] = rank
	}

	if groups > r.top {
		q.OnlySeries = chooseSeries(q.GroupBy, answer.Results, withLabel)
	}
	stepsByRank := make([][]window.Result, len(answer.Results))
	answer, err = readParts(source(q), func(results []window.Result) {
		for _, result := range results {
			if rank, ok := rankByGroup[groupOf(result)]; ok {
				stepsByRank[rank] = append(stepsByRank[rank], result)
			}
		}
	})
	answer.Results = slices.Concat(stepsByRank...)
	return answer, groups, err
}

// maxContenders is the number of nodes that a query can list. If more contend for the first places, all are read again.
const maxContenders = window.MaxGlobs

// leaders holds the first results of a ranking.
type leaders struct {
	*Ranking
	results []window.Result
	// tiedNodes has the nodes of the dropped results that equal last. It stops growing beyond maxContenders.
	tiedNodes []string
	last      window.Result // in the last place of --top
}

// contenders returns the nodes of all results that may be among the first, once ties are broken.
func (l *leaders) contenders() []string {
	return append(lists.Map(l.results, func(r window.Result) string { return r.Node }), l.tiedNodes...)
}

// read reads the results of a query without steps. It returns the groups that cut keeps, the number of all
// groups, and for each label the first group with a value of it.
func (l *leaders) read(parts iter.Seq2[window.Answer, error]) (answer window.Answer, groups int, withLabel map[string]window.Result, err error) {
	withLabel = make(map[string]window.Result)
	answer, err = readParts(parts, func(results []window.Result) {
		for _, result := range results {
			for _, label := range result.Labels {
				if _, ok := withLabel[label.Name]; !ok && label.Value != "" {
					withLabel[label.Name] = result
				}
			}
		}

		groups += len(results)
		l.results = append(l.results, results...)
		if l.top > 0 && len(l.results)/2 > l.top { // sorting only now and then keeps the cost per result constant
			l.cut()
		}
	})
	l.cut()
	answer.Results = l.results
	return answer, groups, withLabel, err
}

// hasTie reports whether two of some sorted results are equal.
func (r *Ranking) hasTie(sorted []window.Result) bool {
	for i := 1; i < len(sorted); i++ {
		if r.compare(sorted[i-1], sorted[i]) == 0 {
			return true
		}
	}
	return false
}

// isTooMany reports whether a cluster or a backup has rejected a query for the size of its result.
func isTooMany(err error) bool {
	if refused, ok := errors.AsType[*client.RefusedError](err); ok {
		return refused.Reason == window.ReasonTooMany
	}
	input, ok := errors.AsType[*window.InputError](err)
	return ok && input.Reason == window.ReasonTooMany
}

// chooseSeries returns the window.Query.OnlySeries for a graph of the winners, or nil if they are too many.
func chooseSeries(groupBy []string, winners []window.Result, withLabel map[string]window.Result) (list []window.ResultSeries) {
	add := func(r window.Result) {
		s := window.ResultSeries{Values: make([]string, len(groupBy)), Node: r.Node}
		for _, l := range r.Labels {
			if i := slices.Index(groupBy, l.Name); i >= 0 {
				s.Values[i] = l.Value
			}
		}
		list = append(list, s)
	}
	for _, r := range winners {
		add(r)
	}

	// A server warns of a label that none of its first results has.
	lacksLabel := slices.ContainsFunc(list, func(s window.ResultSeries) bool { return slices.Contains(s.Values, "") })
	for _, name := range groupBy {
		if r, ok := withLabel[name]; ok && lacksLabel {
			add(r)
		}
	}

	if len(list) > window.MaxOnlySeries {
		return nil
	}
	return list
}

// withoutSteps returns the query of the whole window that the steps of q cover.
func withoutSteps(source Source, q window.Query) (window.Query, error) {
	q.Range = 0

	// On old data, the ends of such a window move with its steps. Without them it would be widened instead.
	if q.CalendarStep != 0 && q.Period == "" && !q.Zone.IsUTC() && !q.Span.IsAll() {
		// The window does not depend on the listed series, so any one will do, even if it does not exist.
		probe := q
		probe.OnlySeries = []window.ResultSeries{{Values: make([]string, len(q.GroupBy))}}
		for head, err := range source(probe) {
			if err != nil && !errors.Is(err, client.ErrNoData) {
				return q, err
			}
			if head.UTCUntil != 0 {
				q.Span, q.Offset = head.Span, 0
			}
			break
		}
	}

	q.Step, q.CalendarStep = 0, 0
	return q, nil
}

// cut sorts the results, and drops those beyond --top but one, which shows a tie for the last place. Equal ones keep
// their order.
func (l *leaders) cut() {
	slices.SortStableFunc(l.results, func(a, b window.Result) int { return l.compare(b, a) })
	if l.top == 0 || len(l.results) <= l.top {
		return
	}

	if len(l.tiedNodes) > 0 && l.compare(l.last, l.results[l.top-1]) != 0 {
		l.tiedNodes = nil
	}
	l.last = l.results[l.top-1]
	for _, result := range l.results[l.top+1:] {
		if len(l.tiedNodes) <= maxContenders && l.compare(result, l.last) == 0 {
			l.tiedNodes = append(l.tiedNodes, result.Node)
		}
	}
	l.results = slices.Delete(l.results, l.top+1, len(l.results))
}

func groupOf(r window.Result) string { return display.Labels(r.Labels) + " " + r.Node }

// readParts passes the results of each part to visit, and returns the first part and the error that ends the parts.
func readParts(parts iter.Seq2[window.Answer, error], visit func([]window.Result)) (first window.Answer, err error) {
	var part window.Answer
	for part, err = range parts {
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return first, err
		}
		if first.Metric == "" {
			first = part
		}
		visit(part.Results)
	}
	return first, err
}

// Note returns a sentence on the groups that --top has left out, or "".
func (r *Ranking) Note(q window.Query, groups int) string {
	if r.top == 0 || groups <= r.top {
		return ""
	}

	noun := "group"
	if q.ByNode && len(q.GroupBy) == 0 {
		noun = "node"
	}
	return fmt.Sprintf("showing the top %d of %s; %d left out", r.top, cli.Count(uint64(groups), noun), groups-r.top)
}
