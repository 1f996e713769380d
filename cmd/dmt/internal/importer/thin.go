package importer

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/window"
)

// Each scrape repeats the values of the earlier ones, so omitting it only moves its values to the next.

const (
	// MaxResolution is the longest step between the kept scrapes. After a longer one, a series would not be live.
	MaxResolution = 2 * time.Minute

	// All scrapes within this time of an irregular one are kept, because the rules judge it by its neighbours.
	// With less, the scoreboard differs from that of all scrapes. More is slower.
	irregularSeconds = 300

	// A rise is irregular if it exceeds the previous one by this factor and this many values.
	jumpFactor, jumpValues = 4, 100
)

// thinner chooses the scrapes of a slice to omit. The zero value omits none.
type thinner struct {
	span            window.Span
	base            window.Width
	resolution      window.Width
	keptFromByWidth map[int64]int64
}

// stepAt returns the time between the possible cuts around a second, and the width of which one scrape is needed there.
func (t *thinner) stepAt(at int64) (betweenCuts window.Span, _ window.Width) {
	cut := replay.Alignment.Floor(t.base.Floor(at) + int64(t.base) - 1)
	betweenCuts = window.Span{From: t.base.Floor(cut), To: t.base.Floor(cut + int64(replay.Alignment))}

	// The finest tier that is retained merges the scrapes of its buckets anyway.
	finest := finestKeptWidth(t.keptFromByWidth, betweenCuts.To-1)
	width := window.Width(MaxResolution / time.Second)
	for width > 1 && (finest == 0 || finest%width != 0) {
		width--
	}
	return betweenCuts.Intersect(t.span), max(width, t.resolution)
}

// finestKeptWidth returns the width of the finest tier that retains a time, or 0.
func finestKeptWidth(keptFromByWidth map[int64]int64, at int64) window.Width {
	finest := int64(0)
	for width, keptFrom := range keptFromByWidth {
		if at >= keptFrom && (finest == 0 || width < finest) {
			finest = width
		}
	}
	return window.Width(finest)
}

// thin removes the needless scrapes from the columns of a stream.
func (t *thinner) thin(st *stream, columns [][]source.Sample) {
	longest := slices.MaxFunc(columns, func(a, b []source.Sample) int { return len(a) - len(b) })
	var omitted []int64
	var betweenCuts window.Span
	var width window.Width
	for i, kept := 1, 0; i+1 < len(longest); i++ {
		at, next := secondOf(longest[i].AtMs), secondOf(longest[i+1].AtMs)
		if !t.span.Contains(at) {
			kept = i
			continue
		}
		if at >= betweenCuts.To {
			betweenCuts, width = t.stepAt(at)
		}

		// The first scrape after a cut stays, so that a stored run never begins with earlier values.
		keptAt := secondOf(longest[kept].AtMs)
		isLastOfStep := next >= betweenCuts.To || width.Floor(next) > at
		if !isLastOfStep && betweenCuts.Contains(keptAt) && next-keptAt <= int64(MaxResolution/time.Second)+1 && !spanset.Contains(st.unthinned, at) {
			omitted = append(omitted, longest[i].AtMs)
		} else {
			kept = i
		}
	}
	if len(omitted) == 0 {
		return
	}

	for i := range columns {
		rest := omitted
		columns[i] = slices.DeleteFunc(columns[i], func(v source.Sample) bool {
			for len(rest) > 0 && rest[0] < v.AtMs {
				rest = rest[1:]
			}
			return len(rest) > 0 && rest[0] == v.AtMs
		})
	}
}

func (st *stream) keepAround(at, seconds int64) {
	st.unthinned = spanset.Add(st.unthinned, window.Span{From: at - seconds, To: at + seconds})
}

// findIrregular keeps the scrapes around the ends and gaps of a column. If it has counts, that includes its
// jumps and falls, and the times of the falls are added to fellAt.
func (st *stream) findIrregular(samples []source.Sample, hasCounts bool, fellAt map[int64]bool) {
	var previous *source.Sample // that is no stale marker
	for i := range samples {
		v := &samples[i]
		isIrregular := i == 0 || i == len(samples)-1 || v.IsStale()
		if !isIrregular {
			before, after := v.AtMs-samples[i-1].AtMs, samples[i+1].AtMs-v.AtMs
			isJump := samples[i+1].Value-v.Value > jumpFactor*(v.Value-samples[i-1].Value)+jumpValues
			isIrregular = 2*max(before, after) > 3*min(before, after) || hasCounts && isJump
		}

		if hasCounts && !v.IsStale() {
			if previous != nil && (v.Value < previous.Value || v.IsHistogram() && v.HasFallenFrom(previous)) {
				fellAt[v.AtMs], isIrregular = true, true
			}
			previous = v
		}
		if isIrregular {
			st.keepAround(secondOf(v.AtMs), irregularSeconds)
		}
	}
}
