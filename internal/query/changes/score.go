package changes

import "math"

const (
	// A jump is unusual if it exceeds the usual one by the factor minContrast, and then by margin. Lower values list
	// more of the drift of real metrics, and higher ones miss a doubling of noisy metrics. A rise that has ended
	// needs minEndedContrast, because the search has tried many more such segments.
	minContrast      = 1.4
	minEndedContrast = 2.1
	margin           = 0.15

	// usualErrors is the number of standard errors that counts as usual, whatever the history shows.
	usualErrors = 2.5

	// baseVariation is added to the usual jump in the score. With less, small changes of very steady metrics would
	// rank first, and with more, the bursts of noisy ones.
	baseVariation = 0.25

	// halfLength is the number of steps at which a shift has half of its full score. A higher number would rank
	// fresh incidents lower, and a lower one would rank bursts higher.
	halfLength = 2
)

// widths are the numbers of steps that a jump compares on each side. The narrow one finds an abrupt change on top of
// a slow cycle, and the wide ones find gradual changes and those in noise.
var widths = []int{3, 8, 20}

// cautionFor returns the factor by which the usual jump is raised if several groups are searched: 1.17 for ten, and
// 1.45 for a thousand. It grows like the largest of that many normal errors. A faster growth misses real faults.
func cautionFor(groups int) float64 {
	return math.Sqrt(1 + math.Log(float64(max(groups, 1)))/(usualErrors*usualErrors))
}

// isUnusual compares the height of a jump with the usual one.
func (k Kind) isUnusual(height, usual float64) bool {
	if k == EndedRise {
		return height > minEndedContrast*usual+margin
	}
	return height > minContrast*usual+margin
}

// score compares a segment with the history of the track. It returns 0 if the segment is not unusual.
func (t *track) score(s segment) float64 {
	noise := t.noise(s.base, s.to)
	length := float64(s.to - s.from)
	best := 0.0

	for i, width := range widths {
		if i > 0 && s.from < 3*width {
			break // the history is too short to tell what is usual at this width
		}

		j := jump{before: min(width, s.from-1), after: min(width, s.to-s.from)}
		height := min(s.size, s.kind.direction()*j.height(t, s.from))

		// Searching the history is costly, and can only raise the usual jump.
		usual := usualErrors * j.standardError(noise)
		if !s.kind.isUnusual(height, t.caution*usual) {
			continue
		}

		usual = max(usual, t.usualJump(j, s))
		if s.kind.isUnusual(height, t.caution*usual) {
			best = max(best, height/(usual+baseVariation))
		}
	}
	return best * length / (length + halfLength)
}

// exceedsNoise reports whether the size of a segment could be unusual, as far as the noise of its steps tells.
func (t *track) exceedsNoise(s segment) bool {
	whole := jump{before: s.from - s.base, after: s.to - s.from}
	return s.kind.isUnusual(s.size, t.caution*usualErrors*whole.standardError(t.noise(s.base, s.to)))
}

// isRecovery reports whether a rise only ends a dip: its base began with an unusual fall, and its level is the usual
// one of the time before.
func (t *track) isRecovery(s segment) bool {
	dip := s.similarFrom
	if s.kind == LastingFall || dip < minBefore {
		return false
	}

	// If the history begins as low, the fall was the end of an incident, however long that took.
	level := t.mean(s.from, s.to)
	if level-t.mean(0, minBefore) >= s.size/2 {
		return false
	}

	fall := segment{base: dip - minBefore, from: dip, to: s.from, kind: LastingFall, size: s.size}
	aboveUsual := level - median(t.levels[:dip])
	return aboveUsual < min(s.size/2, math.Log(maxRemainder)) && t.score(fall) > 0
}

// jump compares some steps with some earlier ones. One step between them belongs to neither.
type jump struct{ before, after int }

// standardError returns the noise of the height, given that of single steps. It counts one step less, because
// the search chose the steps for being extreme.
func (j jump) standardError(noise float64) float64 {
	return noise * math.Sqrt(1/float64(j.before)+1/float64(j.after-1))
}

// height returns the change of level at a step.
func (j jump) height(t *track, step int) float64 {
	return t.mean(step, step+j.after) - t.mean(step-1-j.before, step-1)
}
