package explain

import (
	"cmp"
	"math"
	"slices"
)

// These are the standard deviations by which a series is assumed to drift between any two windows, however
// many values it has. Larger ones would miss more causes, and smaller ones would let one busy series outvote
// many others.
var (
	tailDrift    = 0.2  // in the log odds of lying beyond the quantile
	levelDrift   = 0.02 // in the mean logarithm
	trafficDrift = 0.15 // in the logarithm of the number of values
	tailFloor    = 0.25
)

// ramp gives each value a score that rises from 0 at the lower to 1 at the higher of the two quantiles.
// The mean score of a series is its rate. The quantile has moved because the rate of all series has.
type ramp struct {
	scores     []float64 // by cell
	direction  float64   // 1 for a rise of the quantile, and -1 for a fall
	isRelevant bool
	leastCount float64    // number of values in the window with fewer
	weights    [2]float64 // of all series
	rates      [2]float64
}

func (t *table) newRamp(list []*series) (r ramp) {
	var cells [2][]float64
	var at [2]int
	var counts, quantiles [2]float64
	for w := range cells {
		cells[w] = make([]float64, len(t.edges)-1)
		for _, s := range list {
			counts[w], r.weights[w] = counts[w]+s.in[w].count, r.weights[w]+s.in[w].weight
			for i, share := range s.in[w].cells {
				cells[w][i] += float64(share) * s.in[w].weight
			}
		}
		rank := t.q * r.weights[w]
		for ; at[w] < len(cells[w])-1 && rank > cells[w][at[w]]; at[w]++ {
			rank -= cells[w][at[w]]
		}
		lower, upper := t.edges[at[w]], t.edges[at[w]+1]
		quantiles[w] = lower + (upper-lower)*min(1, rank/cells[w][at[w]])
	}
	r.leastCount, r.isRelevant = min(counts[base], counts[current]), isRelevant(quantiles[base], quantiles[current])
	r.direction = math.Copysign(1, quantiles[current]-quantiles[base])
	from, to := min(at[base], at[current]), max(at[base], at[current])
	if from == to { // values may have entered or left the cell at either edge
		from, to = from-1, to+1
	}
	for i := range cells[base] {
		r.scores = append(r.scores, min(max(float64(i-from)/float64(to-from), 0), 1))
		for w := range cells {
			r.rates[w] += r.scores[i] * cells[w][i] / r.weights[w]
		}
	}
	return r
}

func (r *ramp) rateOf(s *summary) (rate float64) {
	for i, share := range s.cells {
		rate += r.scores[i] * float64(share)
	}
	return min(rate, 1)
}

// effect is a mean of the effects of series, each weighted by the inverse of its variance.
type effect struct{ sum, weight float64 }

func newEffect(value, variance float64) effect { return effect{value / variance, 1 / variance} }

func (e *effect) add(o effect) { e.sum, e.weight = e.sum+o.sum, e.weight+o.weight }

func (e effect) mean() float64 { return e.sum / cmp.Or(e.weight, 1) }

// z returns the mean in standard errors.
func (e effect) z() float64 { return e.mean() * math.Sqrt(e.weight) }

// against returns by how many standard errors the mean exceeds that of the rest of a whole.
func (e effect) against(whole effect) float64 {
	rest := effect{whole.sum - e.sum, whole.weight - e.weight}
	if e.weight == 0 || rest.weight <= 1e-9*whole.weight {
		return 0
	}
	return (e.mean() - rest.mean()) / math.Sqrt(1/e.weight+1/rest.weight)
}

// evidence describes how some series have changed. It adds up over series. Except for traffic, positive
// numbers mean a change in the direction of the quantile.
type evidence struct {
	series               int
	tail, level, traffic effect
	// slower and busier are the fractions of the change of the overall rate that are due to the series' own
	// rates, and to their numbers of values. No subset has more of either than bound.
	slower, busier, bound float64
}

func (e *evidence) add(o *evidence) {
	e.tail.add(o.tail)
	e.level.add(o.level)
	e.traffic.add(o.traffic)
	e.series, e.slower, e.busier, e.bound = e.series+o.series, e.slower+o.slower, e.busier+o.busier, e.bound+o.bound
}

// profile is what the comparison uses of a summary.
type profile struct{ count, weight, rate, level, variance float64 }

// pair holds a series in the window that is searched, and what the other window lets one expect of it.
type pair struct {
	*series
	got, want profile // the weight of want is scaled to the traffic of the searched window
	evidence
}

// compare returns the evidence of each series in one window. A positive sign means that the quantile of
// that window is the higher one.
func compare(list []*series, r ramp, w int, sign float64) (pairs []pair, hasReplacements bool) {
	pairs, strata := make([]pair, len(list)), make(map[int32][]*pair)
	for i, s := range list {
		got, want := &s.in[w], &s.in[1-w]
		pairs[i] = pair{
			series: s, got: profile{got.count, got.weight, r.rateOf(got), got.level, got.variance},
			want: profile{want.count, want.weight * r.weights[w] / r.weights[1-w], r.rateOf(want), want.level, want.variance},
		}
		strata[s.stratum] = append(strata[s.stratum], &pairs[i])
	}
	for _, stratum := range strata {
		hasReplacements = findPredecessors(stratum) || hasReplacements
	}
	overall, change := r.rates[1-w], r.weights[w]*(r.rates[w]-r.rates[1-w])
	floor := tailFloor * max(r.rates[w]*(1-r.rates[w]), overall*(1-overall))
	for i := range pairs {
		p := &pairs[i]
		got, want, e := p.got, p.want, &p.evidence
		if got.count > 0 && want.count > 0 {
			sampling, rate := 1/got.count+1/want.count, (got.count*got.rate+want.count*want.rate)/(got.count+want.count)
			spread := rate*(1-rate) + floor
			e.tail = newEffect(sign*(got.rate-want.rate)/spread, sampling/spread+tailDrift*tailDrift)
			// A few values may happen to be alike, so they count with a variance of 1.
			variance := (got.count*got.variance + want.count*want.variance + 2) / (got.count + want.count)
			e.level = newEffect(sign*(got.level-want.level), sampling*variance+levelDrift*levelDrift)
			e.slower = got.weight * (got.rate - want.rate) / change
		} else if want.count == 0 {
			want.rate = got.rate
		}
		mean := got.weight/2 + want.weight/2
		if mean > 0 {
			e.traffic = newEffect((got.weight-want.weight)/mean, 2/mean+trafficDrift*trafficDrift)
		}
		e.series, e.busier = 1, (got.weight-want.weight)*(want.rate-overall)/change
		e.bound = max(e.slower, e.busier, 0)
	}
	return pairs, hasReplacements
}

// findPredecessors sets the expectations of the new series of a stratum. They take over the traffic that
// others have lost. Both are paired in the order of their values, so that the slowest new pod is compared with
// the slowest old one. It reports whether some series has ended and has a successor.
func findPredecessors(stratum []*pair) (hasReplacements bool) {
	var arrivals []*pair
	var arrived, lost, known profile
	for _, p := range stratum {
		if p.want.count == 0 {
			arrivals, arrived.count, arrived.weight = append(arrivals, p), arrived.count+p.got.count, arrived.weight+p.got.weight
		}
		lost.weight += max(0, p.want.weight-p.got.weight)
		known.count, known.weight = known.count+p.want.count, known.weight+p.want.weight
	}
	if len(arrivals) == 0 || known.count == 0 {
		return false
	}
	taken := min(arrived.weight, lost.weight)
	var sources []profile // their weights add up to that of the arrivals
	for _, p := range stratum {
		if source := p.want; source.count > 0 {
			given := max(0, p.want.weight-p.got.weight) * taken / cmp.Or(lost.weight, 1)
			source.weight = given + (arrived.weight-taken)*p.want.weight/known.weight
			sources, p.want.weight = append(sources, source), max(0, p.want.weight-given)
			hasReplacements = hasReplacements || p.got.count == 0
		}
	}
	pairInOrder(arrivals, sources, func(p *profile) *float64 { return &p.rate })
	pairInOrder(arrivals, sources, func(p *profile) *float64 { return &p.level })
	for _, p := range arrivals {
		p.want.count = p.got.count * min(1, known.count/known.weight, known.count/arrived.count)
		p.want.weight, p.want.variance = p.got.weight*taken/arrived.weight, p.got.variance
	}
	return hasReplacements
}

// pairInOrder sorts both lists by a field, and gives each arrival the mean of that field over the same stretch
// of weight in the sources.
func pairInOrder(arrivals []*pair, sources []profile, field func(*profile) *float64) {
	slices.SortStableFunc(arrivals, func(a, b *pair) int { return cmp.Compare(*field(&a.got), *field(&b.got)) })
	slices.SortStableFunc(sources, func(a, b profile) int { return cmp.Compare(*field(&a), *field(&b)) })
	at, left := 0, sources[0].weight
	for _, p := range arrivals {
		sum, need := 0.0, p.got.weight
		for ; need > left && at < len(sources)-1; at, left = at+1, sources[at+1].weight {
			sum, need = sum+left**field(&sources[at]), need-left
		}
		*field(&p.want), left = (sum+need**field(&sources[at]))/p.got.weight, max(0, left-need)
	}
}
