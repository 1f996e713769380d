package changes

import (
	"math"
	"slices"
)

const (
	// minFactor is the smallest change that is reported. A lower one would list the drift of very steady metrics.
	minFactor = 1.25

	// MinCollapse is the least factor of a fall that may mean that requests fail at once. It is urgent, and is reported
	// even directly after a burst. A lower one would list more of the swings of unsteady metrics.
	MinCollapse = 10

	// minPhase, minBefore and minEnded are the least numbers of steps of a phase, before a change, and of a rise that
	// has ended and the calm after it. Higher numbers would report later, and lower ones would report spikes.
	minPhase  = 2
	minBefore = 4
	minEnded  = 3

	// A phase must lower the sum of the squared deviations by phasePenalty times the variance of the noise, and by
	// minPhaseGain. With higher values, short and small changes would have no phase. Lower ones only cost time, and
	// date a change less exactly.
	phasePenalty = 8
	minPhaseGain = 0.05

	// maxRemainder is the largest factor by which values may differ from their base and still have returned to it. A
	// higher one would call an incident over that has only eased, and a lower one would take drift for its remainder.
	maxRemainder = 1.5
)

// segment is a change that begins with a phase. Its fields are indexes of steps: those in [from, to) have changed,
// and those in [base, from) precede them.
type segment struct {
	base, from, to int
	similarFrom    int // since this step, the level has been about that of the base
	easedFrom      int // since this step, it has been below that of a surge
	kind           Kind
	size           float64 // the positive change of the level, in the direction of the kind
}

// direction returns the sign of the change of level.
func (k Kind) direction() float64 {
	if k == LastingFall {
		return -1
	}
	return 1
}

// findPhases divides the steps from start on into phases of about constant level, by least squares with a penalty for
// each phase. It returns the first step of each, and the end of the last.
func (t *track) findPhases(start int) (edges []int) {
	end := len(t.levels)
	noise := t.noise(start, end)
	penalty := phasePenalty*noise*noise + minPhaseGain

	// These describe the best division of the steps before each index.
	gains := make([]float64, end+1)
	lastPhases := make([]int, end+1)
	gains[start+1] = math.Inf(-1)

	for to := start + minPhase; to <= end; to++ {
		gains[to] = math.Inf(-1)
		for from := start; from <= to-minPhase; from++ {
			sum := t.sums[to] - t.sums[from]
			gain := gains[from] + sum*sum/float64(to-from) - penalty
			if gain > gains[to] {
				gains[to] = gain
				lastPhases[to] = from
			}
		}
	}

	for edge := end; edge > start; edge = lastPhases[edge] {
		edges = append(edges, edge)
	}
	edges = append(edges, start)
	slices.Reverse(edges)
	return edges
}

// findSegments returns the changes that begin in the window and are large enough to report. Its phases include the half
// window before, so that a change from that time is not dated to the window's first step.
func (t *track) findSegments() (segments []segment) {
	edges := t.findPhases(max(0, min(t.first, len(t.levels)-minPhase)-t.length/2))
	for phase := 1; phase < len(edges)-1; phase++ {
		if s := t.segmentFrom(edges, phase); s.from >= t.first && s.size >= math.Log(minFactor) {
			segments = append(segments, s)
		}
	}
	return segments
}

// segmentFrom returns the change that begins with a phase, or the zero segment if it is too short.
func (t *track) segmentFrom(edges []int, phase int) segment {
	levelOf := func(phase int) float64 { return t.mean(edges[phase], edges[phase+1]) }
	step := levelOf(phase) - levelOf(phase-1)

	s := segment{from: edges[phase], kind: LastingRise}
	if step < 0 {
		s.kind = LastingFall
	}
	if s.from < minBefore {
		return segment{}
	}

	// The base has the earlier phases that resemble the previous one, and so excludes an earlier incident.
	oldest := phase - 1
	for oldest > 0 && math.Abs(levelOf(oldest-1)-levelOf(phase-1)) < math.Abs(step)/2 {
		oldest--
	}
	s.similarFrom = edges[oldest]

	// The end of a burst is no change, unless the values collapse to far below their earlier level.
	isCollapse := oldest > 0 && levelOf(oldest-1)-levelOf(phase) >= math.Log(MinCollapse)
	if s.kind == LastingFall && s.from-s.similarFrom < minBefore && !isCollapse {
		return segment{}
	}

	s.base = max(s.similarFrom, s.from-t.length/2)
	s.base = min(s.base, s.from-minBefore)
	base := t.mean(s.base, s.from)

	// findEnd returns the first of some steps that have undone half of the change, and are within a factor of the base.
	findEnd := func(factor float64) int {
		furthest := 0.0
		for later := phase; later < len(edges)-1; later++ {
			change := s.kind.direction() * (levelOf(later) - base)
			furthest = max(furthest, change)

			if change < min(furthest/2, math.Log(factor)) && edges[later+1]-edges[later] >= minEnded {
				return edges[later]
			}
		}
		return len(t.levels)
	}
	s.to = findEnd(maxRemainder)
	s.easedFrom = findEnd(minSevere)

	if s.to < len(t.levels) {
		if s.kind == LastingFall || s.to-s.from < minEnded {
			return segment{}
		}
		s.kind = EndedRise
	}
	s.size = s.kind.direction() * (t.mean(s.from, s.to) - base)
	return s
}
