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
	list := slices.DeleteFunc(slices.Clone(t.series), func(s *series) bool {
		return s.isExplained
	})

	var (
		cells  [2][]float64 // the weight in each cell
		at     [2]int       // the cell of the quantile
		counts [2]float64
	)
	for w := range cells {
		cells[w] = make([]float64, len(t.edges)-1)
		for _, s := range list {
			in := &s.in[w]
			counts[w] += in.count
			r.weights[w] += in.weight
			for i, share := range in.cells {
				cells[w][i] += float64(share) * in.weight
			}
		}

		total := r.weights[w]
		rank := t.q * total
		cell := 0
		below := 0.0
		for cell < len(cells[w])-1 && below+cells[w][cell] < rank {
			below += cells[w][cell]
			cell++
		}
		at[w] = cell

		// In a tail, the log odds of the rank are far closer to linear in the value than the rank is.
		logOdds := func(weight float64) float64 {
			above := max(0, total-weight)
			return math.Log((weight + 1) / (above + 1))
		}
		lowOdds := logOdds(below)
		highOdds := logOdds(below + cells[w][cell])
		within := (logOdds(rank) - lowOdds) / (highOdds - lowOdds)
		width := t.edges[cell+1] - t.edges[cell]
		r.quantiles[w] = t.edges[cell] + within*width
	}
	r.leastCount = min(counts[base], counts[current])
	r.setQuantiles(r.quantiles[base], r.quantiles[current])

	from := min(at[base], at[current])
	to := max(at[base], at[current])
	if from == to { // values may have entered or left the cell at either edge
		from--
		to++
	}

	for i := range cells[base] {
		position := float64(i-from) / float64(to-from)
		score := min(max(position, 0), 1)
		r.scores = append(r.scores, score)
		for w := range cells {
			r.rates[w] += score * cells[w][i] / r.weights[w]
		}
	}
	return r
}

func (r *ramp) setQuantiles(before, after float64) {
	r.quantiles = [2]float64{before, after}
	r.direction = math.Copysign(1, after-before)
}

// chance returns the standard error of the change of the overall rate, as a fraction of that change.
func (r *ramp) chance() float64 {
	rate := r.rates[base]/2 + r.rates[current]/2
	variance := 2 * rate * (1 - rate) / r.leastCount
	change := r.rates[current] - r.rates[base]
	return math.Sqrt(variance) / math.Abs(change)
}

func (r *ramp) rateOf(s *summary) (rate float64) {
	for i, share := range s.cells {
		rate += r.scores[i] * float64(share)
	}
	return min(rate, 1)
}

// effect is a mean of the effects of series, each weighted by the inverse of its variance.
type effect struct {
	sum    float64
	weight float64
}

func newEffect(value, variance float64) effect {
	return effect{sum: value / variance, weight: 1 / variance}
}

func (e *effect) add(o effect) {
	e.sum += o.sum
	e.weight += o.weight
}

func (e effect) without(o effect) effect {
	e.sum -= o.sum
	e.weight -= o.weight
	return e
}

func (e effect) mean() float64 {
	return e.sum / cmp.Or(e.weight, 1)
}

// z returns the mean in standard errors.
func (e effect) z() float64 {
	return e.mean() * math.Sqrt(e.weight)
}

// against returns by how many standard errors the mean exceeds that of the rest of a whole.
func (e effect) against(whole effect) float64 {
	rest := whole.without(e)
	if e.weight == 0 || rest.weight <= 1e-9*whole.weight {
		return 0
	}

	standardError := math.Sqrt(1/e.weight + 1/rest.weight)
	return (e.mean() - rest.mean()) / standardError
}

// evidence describes how some series have changed. It adds up over series. Except for traffic, positive
// numbers mean a change in the direction of the quantile.
type evidence struct {
	series int

	tail    effect
	level   effect
	traffic effect

	// These are fractions of the change of the overall rate.
	slower float64 // due to the series' own rates
	busier float64 // due to their numbers of values
	bound  float64 // no subset has more of either

	weight float64 // the mean of both windows
	rated  float64 // weight times the expected rate
	gain   float64 // the weight that the series have gained, in units of the change
}

// shareOfTraffic returns the fraction of the change that is due to the series' common share of a whole. Unlike
// busier, it leaves out the traffic that has moved among them.
func (e *evidence) shareOfTraffic(whole *evidence) float64 {
	ownRate := e.rated / e.weight
	othersRate := (whole.rated - e.rated) / (whole.weight - e.weight)
	return e.gain * (ownRate - othersRate)
}

func (e *evidence) add(o *evidence) {
	e.series += o.series

	e.tail.add(o.tail)
	e.level.add(o.level)
	e.traffic.add(o.traffic)

	e.slower += o.slower
	e.busier += o.busier
	e.bound += o.bound

	e.weight += o.weight
	e.rated += o.rated
	e.gain += o.gain
}

// profile is a summary without its cells, and with its rate.
type profile struct {
	count    float64
	weight   float64
	rate     float64
	level    float64
	variance float64
	blur     float64
}

// pair holds a series in the window that is searched, and its expectation from the other window.
type pair struct {
	*series
	got  profile
	want profile // its weight is scaled to the traffic of the searched window

	inherited float64 // the fraction of want that comes from predecessors

	evidence
}

// compare returns the evidence of each series in the window w, except for those of earlier causes. A positive
// sign means that the quantile of that window is the higher one.
func (t *table) compare(r ramp, w int, sign float64) (pairs []*pair, hasReplacements bool) {
	profileOf := func(s *summary) profile {
		return profile{
			count:    s.count,
			weight:   s.weight,
			rate:     r.rateOf(s),
			level:    s.level,
			variance: s.variance,
			blur:     s.blur,
		}
	}

	// A series of an earlier cause keeps its predecessor, which would otherwise seem to have ended.
	pairs, hasReplacements = t.pairSeries(w, profileOf)
	pairs = slices.DeleteFunc(pairs, func(p *pair) bool { return p.isExplained })

	other := 1 - w
	var gotWeight, wantWeight float64
	for _, p := range pairs {
		gotWeight += p.got.weight
		wantWeight += p.want.weight
	}
	growth := gotWeight / wantWeight
	overall := r.rates[base]/2 + r.rates[current]/2
	change := gotWeight * (r.rates[w] - r.rates[other])

	// With this floor, a series that has no values near the quantile still counts as evidence against a selector.
	floor := overall * (1 - overall) / 4

	for _, p := range pairs {
		got, want := p.got, p.want
		want.weight *= growth
		e := &p.evidence

		if got.count > 0 && want.count > 0 {
			count := got.count + want.count
			sampling := 1/got.count + 1/want.count

			rate := (got.count*got.rate + want.count*want.rate) / count
			spread := rate*(1-rate) + floor
			rateChange := got.rate - want.rate
			tailVariance := sampling/spread + tailDrift*tailDrift
			e.tail = newEffect(sign*rateChange/spread, tailVariance)
			e.slower = got.weight * rateChange / change

			// A few values may happen to be alike, so they count with a variance of 1.
			variance := (got.count*got.variance + want.count*want.variance + 2) / count
			levelChange := got.level - want.level
			levelVariance := sampling*variance + levelDrift*levelDrift + got.blur*want.blur
			e.level = newEffect(sign*levelChange, levelVariance)
		} else if want.count == 0 {
			want.rate = got.rate // without a past, only its traffic has changed
		}

		mean := got.weight/2 + want.weight/2
		gained := got.weight - want.weight
		if mean > 0 {
			trafficVariance := 2/mean + trafficDrift*trafficDrift
			e.traffic = newEffect(gained/mean, trafficVariance)
		}

		e.series = 1
		e.weight = mean
		e.rated = mean * want.rate
		e.gain = gained / change
		e.busier = e.gain * (want.rate - overall)
		e.bound = max(e.slower, e.busier, 0)
	}
	return pairs, hasReplacements
}
