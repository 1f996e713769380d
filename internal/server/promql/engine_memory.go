package promql

import (
	"cmp"
	"errors"
	"slices"
	"sort"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// Prometheus' engine cannot declare its memory while it runs, so this file predicts it. The engine evaluates one
// operator at a time, and holds its operands and its result. It allocates all steps for most series, however few
// points they have. So the prediction follows the label sets through the operators, as if all had every step.

const (
	enginePointBytes = 16

	// These are the memory of a series in the engine's matrices, vectors and maps, without its labels.
	selectedSeriesBytes = 170
	computedSeriesBytes = 300

	// maxPreallocatedPoints is the engine's limit on the capacity of a new series.
	maxPreallocatedPoints = 5000
)

// engineResult bounds the result of a subexpression.
type engineResult struct {
	series    []labels.Labels
	points    int
	sizeBytes int
}

// engineForecast predicts the memory of one run of the engine.
type engineForecast struct {
	*evaluation
	precomputed  precomputedSeries
	waitingBytes int // of the results that wait for their operator
}

// runEngineWithinMemory is runEngineInHalves, but also divides subqueries if it must. It may change e and precomputed.
func (v *evaluation) runEngineWithinMemory(e parser.Expr, precomputed precomputedSeries, at Instants) (*Result, error) {
	heldBefore := v.heldBytes
	result, tooLarge := v.runEngineInHalves(e, precomputed, at)
	if !errors.As(tooLarge, new(*querymem.TooLargeError)) {
		return result, tooLarge
	}
	v.heldBytes = heldBefore // the finished halves are dropped

	// Even one step needs the whole range of a subquery. Its real result may be far smaller than the predicted one.
	var subqueries Result
	if err := v.precomputeSubqueries(e, precomputed, at, &subqueries); err != nil {
		return nil, err
	}
	if subqueries.Stats == nil { // there was none
		return nil, tooLarge
	}

	result, err := v.runEngineInHalves(e, precomputed, at)
	if err != nil {
		return nil, err
	}
	result.addStats(&subqueries)
	return result, nil
}

// precomputeSubqueries replaces the operands of the outermost subqueries in e with selectors of their results. It adds
// their statistics to total.
func (v *evaluation) precomputeSubqueries(e parser.Expr, precomputed precomputedSeries, at Instants, total *Result) error {
	n, isSubquery := e.(*parser.SubqueryExpr)
	if !isSubquery {
		for _, operand := range operands(e) {
			if err := v.precomputeSubqueries(*operand, precomputed, at, total); err != nil {
				return err
			}
		}
		return nil
	}

	inner := subqueryInstants(n, at)
	if _, isSelector := unwrapParens(n.Expr).(*parser.VectorSelector); isSelector || inner.Len() == 0 {
		return nil
	}
	result, err := v.runEngineWithinMemory(n.Expr, precomputed, inner)
	if err != nil {
		return err
	}

	matrix, size := result.dropUnusedSteps()
	n.Expr = precomputed.add(matrix, subexpr{expr: &n.Expr})
	total.addStats(result)
	return v.hold(size)
}

// runEngineInHalves declares the memory of runEngine, and then calls it.
//
// The prediction cannot know a filter's selectivity, so it may be far too high. A graph that seems too large is
// therefore evaluated in halves, each of which has fewer steps, and fewer of the series that come and go.
func (v *evaluation) runEngineInHalves(e parser.Expr, precomputed precomputedSeries, at Instants) (*Result, error) {
	_, err := (&engineForecast{evaluation: v, precomputed: precomputed}).predict(e, at)
	if err == nil {
		return v.runEngine(e, precomputed, at)
	}
	if at.Len() < 2 || !errors.As(err, new(*querymem.TooLargeError)) {
		return nil, err
	}

	middle := at.Len() / 2
	whole := new(Result)
	heldBefore := v.heldBytes
	for _, half := range []Instants{{at.From, at.At(middle - 1), at.Step}, {at.At(middle), at.To, at.Step}} {
		part, err := v.runEngineInHalves(e, precomputed, half)
		if err != nil {
			return nil, err
		}

		// The parts are copied once more when they are joined.
		_, size := part.dropUnusedSteps()
		if err := v.hold(2 * size); err != nil {
			return nil, err
		}
		whole.addSteps(part, func(int64) bool { return true })
		whole.addStats(part)
	}

	v.heldBytes = heldBefore // the caller holds the result now
	return whole, nil
}

// dropUnusedSteps frees the steps without a point in the result of a range query, and returns its series and their size.
func (r *Result) dropUnusedSteps() (_ prom.Matrix, sizeBytes int) {
	matrix, _ := r.Value.(prom.Matrix) // a range query has no other result
	for i := range matrix {
		matrix[i].Floats = slices.Clone(matrix[i].Floats)
		sizeBytes += sizeOfSeries(matrix[i])
	}
	return matrix, sizeBytes
}

// addStats adds the engine's statistics for other steps or parts of the same expression.
func (r *Result) addStats(other *Result) {
	if r.Stats == nil {
		r.Stats = other.Stats
		return
	}

	times, moreTimes := &r.Stats.Timings, other.Stats.Timings
	times.EvalTotalTime += moreTimes.EvalTotalTime
	times.ResultSortTime += moreTimes.ResultSortTime
	times.QueryPreparationTime += moreTimes.QueryPreparationTime
	times.InnerEvalTime += moreTimes.InnerEvalTime
	times.ExecQueueTime += moreTimes.ExecQueueTime
	times.ExecTotalTime += moreTimes.ExecTotalTime

	samples, moreSamples := r.Stats.Samples, other.Stats.Samples
	samples.TotalQueryableSamples += moreSamples.TotalQueryableSamples
	samples.SamplesRead += moreSamples.SamplesRead
	samples.SeriesTouched = max(samples.SeriesTouched, moreSamples.SeriesTouched) // each run selects all series
	samples.PeakSamples = max(samples.PeakSamples, moreSamples.PeakSamples)
}

// predict returns the result of e, which it adds to f.waitingBytes.
func (f *engineForecast) predict(e parser.Expr, at Instants) (engineResult, error) {
	switch n := e.(type) {
	case *parser.VectorSelector:
		r := f.predictSelector(n, at)
		f.waitingBytes += r.sizeBytes
		return r, f.need(0)
	case *parser.SubqueryExpr:
		return f.predict(n.Expr, subqueryInstants(n, at))
	case *parser.ParenExpr, *parser.StepInvariantExpr, *parser.UnaryExpr:
		return f.predict(*operands(e)[0], at)
	}

	waitingBefore := f.waitingBytes
	var inputs []engineResult
	for _, operand := range operands(e) {
		input, err := f.predict(*operand, at)
		if err != nil {
			return input, err
		}
		inputs = append(inputs, input)
	}

	r, err := f.predictOperator(e, inputs, at.Len())
	if err != nil {
		return r, err
	}
	for _, l := range r.series {
		r.sizeBytes += computedSeriesBytes + int(l.ByteSize())
	}

	err = cmp.Or(f.need(r.sizeBytes), f.ctx.Err())
	f.waitingBytes = waitingBefore + r.sizeBytes
	return r, err
}

func (f *engineForecast) need(bytes int) error {
	return f.memory.Need(querymem.Points, 1, f.heldBytes+f.waitingBytes+bytes)
}

func (f *engineForecast) predictSelector(n *parser.VectorSelector, at Instants) (r engineResult) {
	all := f.precomputed[n.Name]
	for _, s := range all {
		first := sort.Search(len(s.Floats), func(i int) bool { return s.Floats[i].T >= at.From })
		end := sort.Search(len(s.Floats), func(i int) bool { return s.Floats[i].T > at.To })
		if end > first {
			r.series = append(r.series, s.Metric)
			r.points += end - first
		}
	}

	// A selected series takes the rest of its predecessor's array if that is less than half full.
	slots := min(len(r.series)*at.Len(), 2*r.points+at.Len())
	r.sizeBytes = len(all)*selectedSeriesBytes + slots*enginePointBytes
	return r
}

// predictOperator returns the result of e without the memory of its labels.
func (f *engineForecast) predictOperator(e parser.Expr, inputs []engineResult, steps int) (r engineResult, err error) {
	switch n := e.(type) {
	case *parser.AggregateExpr:
		r = predictAggregation(n, inputs[0])
		if n.Op == parser.COUNT_VALUES {
			r, err = f.predictValues(stringLiteralValue(n.Param), r.series, inputs[0].points)
		}
	case *parser.BinaryExpr:
		r, err = f.predictBinary(n, inputs[0], inputs[1])
	case *parser.Call:
		r, err = f.predictCall(n, inputs, steps)
	}

	if e.Type() == parser.ValueTypeScalar {
		r = oneSeries(steps)
	}
	r.points = min(r.points, len(r.series)*steps)

	slots := len(r.series) * steps
	if steps > maxPreallocatedPoints {
		slots = min(slots, len(r.series)*maxPreallocatedPoints+r.points)
	}
	r.sizeBytes = enginePointBytes * slots
	return r, err
}

func oneSeries(steps int) engineResult {
	return engineResult{series: []labels.Labels{labels.EmptyLabels()}, points: steps}
}

func predictAggregation(n *parser.AggregateExpr, input engineResult) engineResult {
	switch n.Op {
	case parser.TOPK, parser.BOTTOMK, parser.LIMITK, parser.LIMIT_RATIO:
		return input
	}

	r := engineResult{points: input.points}
	keyOf := newGroupKeyFunc(!n.Without, n.Grouping)
	grouping := []labelOperation{{labelNames: n.Grouping, isWithoutClause: n.Without}}
	seen := make(map[uint64]bool)
	for _, l := range input.series {
		if key := keyOf(l); !seen[key] {
			seen[key] = true
			r.series = append(r.series, applyLabelOperations(l, grouping))
		}
	}
	return r
}

// predictValues handles count_values. In the worst case, each point has another value.
func (f *engineForecast) predictValues(label string, groups []labels.Labels, points int) (engineResult, error) {
	values := newSeriesList{forecast: f}
	for i := 0; i < points && len(groups) > 0; i++ {
		if err := values.add(labels.NewBuilder(groups[i%len(groups)]).Set(label, strconv.Itoa(i)).Labels()); err != nil {
			return engineResult{}, err
		}
	}
	return engineResult{series: values.series, points: points}, nil
}

// newGroupKeyFunc returns a hash function of the given labels, or else of all but these and the name.
func newGroupKeyFunc(isOfNames bool, names []string) func(labels.Labels) uint64 {
	names = slices.Sorted(slices.Values(names))
	var buffer []byte
	return func(l labels.Labels) (key uint64) {
		if isOfNames {
			key, buffer = l.HashForLabels(buffer, names...)
		} else {
			key, buffer = l.HashWithoutLabels(buffer, names...)
		}
		return key
	}
}

func (f *engineForecast) predictBinary(n *parser.BinaryExpr, left, right engineResult) (engineResult, error) {
	m := n.VectorMatching
	switch {
	case n.LHS.Type() == parser.ValueTypeScalar:
		return right, nil
	case n.RHS.Type() == parser.ValueTypeScalar:
		return left, nil
	case n.Op == parser.LOR || m.FillValues != parser.VectorMatchFillValues{}:
		return engineResult{series: slices.Concat(left.series, right.series), points: left.points + right.points}, nil
	case m.Card == parser.CardManyToOne:
		return f.predictJoin(m, left, right)
	case m.Card == parser.CardOneToMany:
		return f.predictJoin(m, right, left)
	}
	return left, nil
}

// predictJoin handles group_left and group_right. A series has one partner at each step. Over time it may have
// many, and it takes other labels from each.
func (f *engineForecast) predictJoin(m *parser.VectorMatching, many, one engineResult) (engineResult, error) {
	if len(m.Include) == 0 {
		return many, nil
	}

	keyOf := newGroupKeyFunc(m.On, m.MatchingLabels)
	includedOf := newGroupKeyFunc(true, m.Include)
	partnersByKey := make(map[uint64][]labels.Labels)
	seen := make(map[[2]uint64]bool)
	for _, l := range one.series {
		if key := [2]uint64{keyOf(l), includedOf(l)}; !seen[key] {
			seen[key] = true
			partnersByKey[key[0]] = append(partnersByKey[key[0]], l)
		}
	}

	joined := newSeriesList{forecast: f}
	for _, l := range many.series {
		partners := partnersByKey[keyOf(l)]
		if len(partners) == 0 { // the prediction may have kept labels that the engine has dropped
			partners = []labels.Labels{l}
		}

		for _, partner := range partners {
			b := labels.NewBuilder(l)
			for _, name := range m.Include {
				b.Set(name, partner.Get(name))
			}
			if err := joined.add(b.Labels()); err != nil {
				return engineResult{}, err
			}
		}
	}
	return engineResult{series: joined.series[:min(len(joined.series), many.points)], points: many.points}, nil
}

func (f *engineForecast) predictCall(n *parser.Call, inputs []engineResult, steps int) (engineResult, error) {
	at := slices.IndexFunc(n.Args, func(arg parser.Expr) bool {
		return arg.Type() == parser.ValueTypeVector || arg.Type() == parser.ValueTypeMatrix
	})
	if at < 0 || n.Func.Name == "absent" || n.Func.Name == "absent_over_time" {
		return oneSeries(steps), nil
	}

	r := inputs[at]
	if n.Args[at].Type() == parser.ValueTypeMatrix { // one point may lie in the windows of all steps
		r.points = len(r.series) * steps
	}
	if n.Func.Name != "label_replace" && n.Func.Name != "label_join" {
		return r, nil
	}

	operation := []labelOperation{{relabeling: compileRelabeling(n)}}
	if operation[0].relabeling == nil {
		return r, nil // the engine reports the invalid pattern
	}

	relabelled := newSeriesList{forecast: f}
	for _, l := range r.series {
		if err := relabelled.add(applyLabelOperations(l, operation)); err != nil {
			return r, err
		}
	}
	r.series = relabelled.series
	return r, nil
}

// newSeriesList collects label sets that may be far larger than those of the operands.
type newSeriesList struct {
	forecast  *engineForecast
	series    []labels.Labels
	sizeBytes int
}

func (l *newSeriesList) add(series labels.Labels) error {
	l.series = append(l.series, series)
	l.sizeBytes += computedSeriesBytes + int(series.ByteSize())
	return l.forecast.need(l.sizeBytes)
}
