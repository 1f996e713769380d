package explain

import (
	"cmp"
	"math"
	"slices"
)

// These are the standard deviations by which a series is assumed to drift between any two windows, however
// many values it has. Larger ones would miss more causes, and smaller ones would let one busy series outvote
// many others.
const (
	tailDrift    = 0.2  // of the log odds of the rate
	levelDrift   = 0.02 // of the level
	trafficDrift = 0.15 // of the number of values, relative to its mean
)

// ramp gives each value a score that rises from 0 at the lower to 1 at the higher of the two quantiles.
// The mean score of a series is its rate. The quantile has moved because the rate of all series has.
type ramp struct {
	scores     []float64  // by cell
	direction  float64    // 1 for a rise of the quantile, and -1 for a fall
	quantiles  [2]float64 // estimated from the cells
	leastCount float64    // number of values in the window with fewer
	weights    [2]float64
	rates      [2]float64
}

// newRamp returns the ramp of the series that are not explained yet.
func (t *table) newRamp() (r ramp) {
	list := slices.DeleteFunc(slices.Clone(t.series), func(s *series) bool { return s.isExplained })
	var cells [2][]float64
	var at [2]int
	var counts [2]float64
	for w := range cells {
		cells[w] = make([]float64, len(t.edges)-1)
		for _, s := range list {
			counts[w], r.weights[w] = counts[w]+s.in[w].count, r.weights[w]+s.in[w].weight
			for i, share := range s.in[w].cells {
				cells[w][i] += float64(share) * s.in[w].weight
			}
		}
		below := 0.0
		for ; at[w] < len(cells[w])-1 && below+cells[w][at[w]] < t.q*r.weights[w]; at[w]++ {
			below += cells[w][at[w]]
		}
		// In a tail, the log odds of the rank are far closer to linear in the value than the rank is.
		logOdds := func(weight float64) float64 { return math.Log((weight + 1) / (max(0, r.weights[w]-weight) + 1)) }
		within := (logOdds(t.q*r.weights[w]) - logOdds(below)) / (logOdds(below+cells[w][at[w]]) - logOdds(below))
		r.quantiles[w] = t.edges[at[w]] + within*(t.edges[at[w]+1]-t.edges[at[w]])
	}
	r.leastCount = min(counts[base], counts[current])
	r.setQuantiles(r.quantiles[base], r.quantiles[current])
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

func (r *ramp) setQuantiles(before, after float64) {
	r.quantiles, r.direction = [2]float64{before, after}, math.Copysign(1, after-before)
}

// chance returns the standard error of the change of the overall rate, as a fraction of that change.
func (r *ramp) chance() float64 {
	rate := r.rates[base]/2 + r.rates[current]/2
	return math.Sqrt(2*rate*(1-rate)/r.leastCount) / math.Abs(r.rates[current]-r.rates[base])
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

func (e effect) without(o effect) effect { return effect{e.sum - o.sum, e.weight - o.weight} }

func (e effect) mean() float64 { return e.sum / cmp.Or(e.weight, 1) }

// z returns the mean in standard errors.
func (e effect) z() float64 { return e.mean() * math.Sqrt(e.weight) }

// against returns by how many standard errors the mean exceeds that of the rest of a whole.
func (e effect) against(whole effect) float64 {
	rest := whole.without(e)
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
	// weight is the mean of both windows, and rated that times the expected rate. gain is the weight that the
	// series have gained, in units of the change.
	weight, rated, gain float64
}

// shareOfTraffic returns the fraction of the change that is due to the series' common share of a whole. Unlike
// busier, it leaves out the traffic that has moved among them.
func (e *evidence) shareOfTraffic(whole *evidence) float64 {
	return e.gain * (e.rated/e.weight - (whole.rated-e.rated)/(whole.weight-e.weight))
}

func (e *evidence) add(o *evidence) {
	e.tail.add(o.tail)
	e.level.add(o.level)
	e.traffic.add(o.traffic)
	e.series, e.slower, e.busier, e.bound = e.series+o.series, e.slower+o.slower, e.busier+o.busier, e.bound+o.bound
	e.weight, e.rated, e.gain = e.weight+o.weight, e.rated+o.rated, e.gain+o.gain
}

// profile is a summary without its cells, and with its rate.
type profile struct{ count, weight, rate, level, variance, blur float64 }

// pair holds a series in the window that is searched, and its expectation from the other window.
type pair struct {
	*series
	got, want profile // the weight of want is scaled to the traffic of the searched window
	evidence
}

// compare returns the evidence of each series in the window w, except for those of earlier causes. A positive
// sign means that the quantile of that window is the higher one.
func (t *table) compare(r ramp, w int, sign float64) (pairs []*pair, hasReplacements bool) {
	all, strata := make([]pair, len(t.series)), make(map[int32][]*pair)
	for i, s := range t.series {
		got, want := &s.in[w], &s.in[1-w]
		all[i] = pair{
			series: s, got: profile{got.count, got.weight, r.rateOf(got), got.level, got.variance, got.blur},
			want: profile{want.count, want.weight * t.counts[w] / t.counts[1-w], r.rateOf(want), want.level, want.variance, want.blur},
		}
		strata[s.stratum] = append(strata[s.stratum], &all[i])
		if !s.isExplained {
			pairs = append(pairs, &all[i])
		}
	}
	// A series of an earlier cause keeps its predecessor, which would otherwise seem to have ended.
	for _, stratum := range strata {
		hasReplacements = findPredecessors(stratum) || hasReplacements
	}
	var got, want profile
	for _, p := range pairs {
		got.weight, want.weight = got.weight+p.got.weight, want.weight+p.want.weight
	}
	growth, overall, change := got.weight/want.weight, r.rates[base]/2+r.rates[current]/2, got.weight*(r.rates[w]-r.rates[1-w])
	// With this floor, a series that has no values near the quantile still counts as evidence against a selector.
	floor := overall * (1 - overall) / 4
	for _, p := range pairs {
		got, want, e := p.got, p.want, &p.evidence
		want.weight *= growth
		if got.count > 0 && want.count > 0 {
			sampling, rate := 1/got.count+1/want.count, (got.count*got.rate+want.count*want.rate)/(got.count+want.count)
			spread := rate*(1-rate) + floor
			e.tail = newEffect(sign*(got.rate-want.rate)/spread, sampling/spread+tailDrift*tailDrift)
			// A few values may happen to be alike, so they count with a variance of 1.
			variance := (got.count*got.variance + want.count*want.variance + 2) / (got.count + want.count)
			e.level = newEffect(sign*(got.level-want.level), sampling*variance+levelDrift*levelDrift+got.blur*want.blur)
			e.slower = got.weight * (got.rate - want.rate) / change
		} else if want.count == 0 {
			want.rate = got.rate
		}
		mean := got.weight/2 + want.weight/2
		if mean > 0 {
			e.traffic = newEffect((got.weight-want.weight)/mean, 2/mean+trafficDrift*trafficDrift)
		}
		e.series, e.weight, e.rated, e.gain = 1, mean, mean*want.rate, (got.weight-want.weight)/change
		e.busier = e.gain * (want.rate - overall)
		e.bound = max(e.slower, e.busier, 0)
	}
	return pairs, hasReplacements
}

// findPredecessors sets the expectations of the new series of a stratum. They take over the traffic that
// others have lost. Both are paired in the order of their values, so that the slowest new pod is compared with
// the slowest old one. It reports whether the stratum also has series that ended.
func findPredecessors(stratum []*pair) (hasReplacements bool) {
	var arrivals, known []*pair
	var arrived, ended, knownCount float64 // the former two as fractions of the stratum in their window
	var got, want profile
	for _, p := range stratum {
		got.weight, want.weight = got.weight+p.got.weight, want.weight+p.want.weight
		if p.want.count == 0 {
			arrivals = append(arrivals, p)
			arrived += p.got.weight
			continue
		}
		known = append(known, p)
		knownCount += p.want.count
		if p.got.count == 0 {
			ended += p.want.weight
		}
	}
	if len(arrivals) == 0 || len(known) == 0 {
		return false
	}
	arrived, ended = arrived/got.weight, ended/want.weight
	// If about as much traffic has ended as has arrived, the other series have no part in it.
	isSwap, lost, total := ended > arrived/2 && ended < 2*arrived, make([]float64, len(known)), 0.0
	for i, p := range known {
		if !isSwap || p.got.count == 0 {
			lost[i] = max(0, p.want.weight/want.weight-p.got.weight/got.weight)
		}
		total += lost[i]
	}
	taken := arrived
	if isSwap {
		taken = ended
	}
	var sources []profile // their weights add up to that of the arrivals
	for i, p := range known {
		source := p.want
		if lost[i] > 0 {
			source.weight = lost[i] / total * arrived * got.weight
			sources, p.want.weight = append(sources, source), max(0, p.want.weight-lost[i]/total*taken*want.weight)
		}
	}
	if len(sources) == 0 { // the arrivals are too small to show in the fractions
		return false
	}
	pairInOrder(arrivals, sources, func(p *profile) *float64 { return &p.rate })
	pairInOrder(arrivals, sources, func(p *profile) *float64 { return &p.level })
	for _, p := range arrivals {
		share := p.got.weight / (arrived * got.weight)
		p.want.count, p.want.weight = min(p.got.count, share*taken*knownCount), share*taken*want.weight
		p.want.variance, p.want.blur = p.got.variance, p.got.blur
	}
	return ended > 0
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
