package explain

import (
	"cmp"
	"math"
	"slices"
)

// pairSeries returns each series of the table with its expectation from the window other than w.
func (t *table) pairSeries(w int, profileOf func(*summary) profile) (pairs []*pair, hasReplacements bool) {
	other := 1 - w
	all := make([]pair, len(t.series))
	pairs = make([]*pair, len(t.series))
	strata := make(map[int32][]*pair)
	for i, s := range t.series {
		p := &all[i]
		p.series = s
		p.got = profileOf(&s.in[w])
		p.want = profileOf(&s.in[other])
		p.want.weight = p.want.weight * t.counts[w] / t.counts[other]

		pairs[i] = p
		strata[s.stratum] = append(strata[s.stratum], p)
	}

	for _, stratum := range strata {
		if t.findPredecessors(stratum, w) {
			hasReplacements = true
		}
	}
	return pairs, hasReplacements
}

// flow is the traffic that a series has gained or lost, as a fraction of its stratum.
type flow struct {
	*pair
	share float64
}

// findPredecessors adds to the expectations of the series of a stratum that are new or successors in the window w. They
// take over the traffic that others have lost. It reports whether some of those have ended.
func (t *table) findPredecessors(stratum []*pair, w int) (hasReplacements bool) {
	var gotWeight, wantWeight, wantCount float64
	for _, p := range stratum {
		gotWeight += p.got.weight
		wantWeight += p.want.weight
		wantCount += p.want.count
	}
	if gotWeight == 0 || wantWeight == 0 {
		return false
	}

	gains, losses, hasRemnants := t.findFlows(stratum, w, gotWeight, wantWeight)
	if len(gains) == 0 || len(losses) == 0 { // gains may be too small to show as losses
		return false
	}
	gained := sumShares(gains)
	ended := slices.DeleteFunc(slices.Clone(losses), func(l flow) bool { return l.got.count > 0 })

	// If about as much traffic has ended as has arrived, the other series have lost theirs by chance.
	taken := gained
	isSwap := sumShares(ended) > gained/2 && sumShares(ended) < 2*gained && !hasRemnants
	if isSwap {
		losses = ended
		taken = sumShares(ended)
	}

	lost := sumShares(losses)
	for i := range losses {
		l := &losses[i]
		l.want.weight = max(0, l.want.weight-l.share/lost*taken*wantWeight)
		l.share *= gained / lost
	}

	// A successor keeps its own past for the traffic that it already had.
	for _, g := range gains {
		share := g.share / gained * taken
		g.inherited = g.share / (g.got.weight / gotWeight)
		g.want.count += min(g.inherited*g.got.count, share*wantCount)
		g.want.weight += share * wantWeight
		g.want.variance += g.inherited * (g.got.variance - g.want.variance)
		g.want.blur += g.inherited * (g.got.blur - g.want.blur)
	}

	pairInOrder(gains, losses, func(p *profile) *float64 { return &p.rate })
	pairInOrder(gains, losses, func(p *profile) *float64 { return &p.level })
	return len(ended) > 0
}

func sumShares(flows []flow) (sum float64) {
	for _, f := range flows {
		sum += f.share
	}
	return sum
}

// findFlows returns the series of a stratum that have taken over traffic in the window w, and all that have lost some.
// The weights are those of the stratum. hasRemnants is true if a series that was replaced still has values in w.
func (t *table) findFlows(stratum []*pair, w int, gotWeight, wantWeight float64) (gains, losses []flow, hasRemnants bool) {
	changeOf := func(p *pair) float64 { return p.got.weight/gotWeight - p.want.weight/wantWeight }
	nodeOf := func(p *pair) condition { return condition{nodeColumn, p.values[nodeColumn]} }

	lossByNode := make(map[condition]*pair)
	for _, p := range stratum {
		if change := changeOf(p); change < 0 {
			losses = append(losses, flow{p, -change})
			lossByNode[nodeOf(p)] = p
			hasRemnants = hasRemnants || p.got.count > 0 && t.successors[1-w][nodeOf(p)]
		}
	}

	for _, p := range stratum {
		// A series with a past must be on a new pod, or on a node that was upgraded in place. Others gain by chance.
		former := lossByNode[nodeOf(p)]
		isSuccessor := t.successors[w][nodeOf(p)] || former != nil && p.meetsAny(t.successors[w])

		if change := changeOf(p); change > 0 && (p.want.count == 0 || isSuccessor) {
			gains = append(gains, flow{p, change})
			hasRemnants = hasRemnants || former != nil && former.got.count > 0
		}
	}
	return gains, losses, hasRemnants
}

// pairInOrder sorts both lists by a field, so that the slowest new pod is compared with the slowest old one. Each gain
// inherits the mean of that field over the same stretch of traffic in the losses.
func pairInOrder(gains, losses []flow, field func(*profile) *float64) {
	slices.SortStableFunc(gains, func(a, b flow) int {
		return cmp.Compare(*field(&a.got), *field(&b.got))
	})
	slices.SortStableFunc(losses, func(a, b flow) int {
		return cmp.Compare(*field(&a.want), *field(&b.want))
	})

	at := 0
	left := losses[at].share // the part of that loss that no gain has taken
	next := func() float64 { return *field(&losses[at].want) }
	take := func(share float64) (sum float64) {
		for share > left && at < len(losses)-1 {
			sum += left * next()
			share -= left
			at++
			left = losses[at].share
		}
		left = max(0, left-share)
		return sum + share*next()
	}

	for _, g := range gains {
		sum := take(g.share / 2)
		median := next()
		sum += take(g.share / 2)

		// Traffic drifts, so the stretch of a slow pod may reach into that of a fast one. It still matches the median.
		inherited := sum / g.share
		if math.Abs(*field(&g.got)-median) < math.Abs(inherited-median)/4 {
			inherited = median
		}

		expected := field(&g.want)
		*expected += g.inherited * (inherited - *expected)
	}
}
