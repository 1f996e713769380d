package explain

import (
	"math"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// randomChange combines up to four shifts, timeouts, changes of traffic and roll-outs.
func randomChange(rng *rand.Rand) func(*source) {
	selectors := []labels{
		nil, {"route": "/"}, {"route": "/pay"}, {"zone": "b"}, {"node": "n5"}, {"route": "/list", "zone": "b"}, {"version": "v2"},
	}
	changes := []func(*source){traffic([]float64{0.02, 0.2, 0.2}[rng.IntN(3)])}
	if rng.IntN(3) == 0 {
		changes = append(changes, rollOut("n0", "n1", "n2", "n6"))
	}

	for range 1 + rng.IntN(4) {
		factor := math.Exp(1.5 * rng.NormFloat64())
		kinds := []func(*source){times(factor), times(factor), traffic(min(factor, 10)), func(s *source) { s.timeout = 500 * factor }}
		when := []func(labels, func(*source)) func(*source){in, in, always}[rng.IntN(3)]
		changes = append(changes, when(selectors[rng.IntN(len(selectors))], kinds[rng.IntN(len(kinds))]))
	}
	return all(changes...)
}

// slowDownUpperThird makes the highest values of some series ten times slower, which leaves their median alone.
func slowDownUpperThird(list []rawSeries, selector labels) {
	for _, s := range list {
		if !selector.selects(s.labels) {
			continue
		}
		slices.Sort(s.values)
		for i := 2 * len(s.values) / 3; i < len(s.values); i++ {
			s.values[i] *= 10
		}
	}
}

// printedRange returns the numbers that the printed quantile of a portion allows, such as those of "above 250".
func printedRange(p window.Portion) (least, most float64) {
	text := display.Value(p.Quantile)
	v, _ := strconv.ParseFloat(text[strings.LastIndex(text, " ")+1:], 64)
	switch {
	case p.Quantile.OpenAbove:
		return math.Nextafter(v, math.Inf(1)), math.Inf(1)
	case p.Quantile.OpenBelow:
		return math.Inf(-1), v
	}
	return v, v
}

// printedFactors returns the least and the greatest ratio that two printed quantiles allow, if the values are positive.
func printedFactors(c window.Comparison) (least, most float64) {
	leastBefore, mostBefore := printedRange(c.Base)
	leastAfter, mostAfter := printedRange(c.Current)
	return max(0, leastAfter) / mostBefore, mostAfter / max(0, leastBefore)
}

var (
	timesSlower  = regexp.MustCompile(`^about (\S+) times (slower|faster) on average$`)
	sharesFromTo = regexp.MustCompile(`(became busier,|became quieter,|grew|fell) from (\S+)% to (\S+)%`)
)

// The test reads the sentences of the command and the page as a person would, and compares each claim with the printed
// figures. It fails too if the incidents no longer produce one of the difficult cases.
func TestExplain_SentencesAgreeWithTheirFigures(t *testing.T) {
	var printed strings.Builder
	for seed := range uint64(400 * *incidents) {
		rng := rand.New(rand.NewPCG(seed, 3))
		q := window.Query{Quantiles: []float64{[]float64{0.5, 0.5, 0.9, 0.99, 0.999}[rng.IntN(5)]}}
		if rng.IntN(5) == 0 {
			q.Vote = window.PerNode
		}
		edges := [][]float64{nil, nil, nil, prometheusEdges, prometheusEdges[:6]}[rng.IntN(5)]

		raw := service(seed, randomChange(rng))
		switch seed % 16 {
		case 0, 1:
			selector := []labels{{"version": "v2", "route": "/pay"}, {"version": "v2", "slot": "0"}}[rng.IntN(2)]
			raw = newDeployment(rng).run(rng, scaled(selector, 4))
		case 2:
			raw = service(seed, all())
			slowDownUpperThird(raw[current], labels{"route": "/"})
		}
		e, err := Explain(t.Context(), q, windowOf(t, raw[base], edges), windowOf(t, raw[current], edges))
		if err != nil {
			t.Fatal(err)
		}

		checkSentences(e, func(sentence string, isTrue bool) {
			printed.WriteString(sentence + "\n")
			if !isTrue {
				t.Errorf("seed %d: the figures contradict %q", seed, sentence)
			}
		})
	}

	phrases := []string{"can differ", "has clearly moved", "could be chance", "too few values", "does not show it", "grew from"}
	for _, phrase := range phrases {
		if !strings.Contains(printed.String(), phrase) {
			t.Errorf("no sentence has %q", phrase)
		}
	}
}

// checkSentences passes each sentence of an explanation to report, with whether its figures support it.
func checkSentences(e window.Explanation, report func(sentence string, isTrue bool)) {
	claim := func(sentence, phrase string, isTrue bool) {
		if strings.Contains(sentence, phrase) {
			report(sentence, isTrue)
		}
	}
	checkShares := func(sentence string) {
		for _, match := range sharesFromTo.FindAllStringSubmatch(sentence, -1) {
			from, _ := strconv.ParseFloat(match[2], 64)
			to, _ := strconv.ParseFloat(match[3], 64)
			isRise := match[1] == "became busier," || match[1] == "grew"
			report(sentence, from != to && isRise == (to > from))
		}
	}

	verdict := display.Verdict(e)
	least, most := printedFactors(e.All)
	isSame := strings.Contains(verdict, "in both windows.")
	beyond := float64(min(e.All.Base.Count, e.All.Current.Count)) * min(e.Q, 1-e.Q)
	claim(verdict, "too small to explain", least < 1.1 && most > 0.9)
	claim(verdict, "too few values", beyond < 3)
	claim(verdict, "could be chance", beyond >= 3)
	claim(verdict, "The evidence points", !isSame)
	claim(verdict, "The change is spread", !isSame)
	claim(verdict, "stands out", len(e.Causes)+len(e.Movers) == 0)
	claim(verdict, "too wide", e.All.Base.Quantile.Upper.Cmp(e.All.Current.Quantile.Lower) >= 0 &&
		e.All.Current.Quantile.Upper.Cmp(e.All.Base.Quantile.Lower) >= 0)

	if len(e.OtherQuantiles) > 0 {
		sentence := display.OtherQuantile(e)
		otherLeast, otherMost := printedFactors(e.OtherQuantiles[0].All)
		claim(sentence, "has moved further", max(otherLeast, 1/otherMost) > max(most, 1/least))
		claim(sentence, "has clearly moved", otherLeast > 1 || otherMost < 1)
	}

	for _, c := range e.Causes {
		sentence := display.Change(c)
		least, most := printedFactors(c.Selected)
		claim(sentence, "These series became slower", least > 1.02 || least > 1 && math.IsInf(most, 1))
		claim(sentence, "These series became faster", most < 1)
		claim(sentence, "slower, although their own quantile does not show it", least < 1.05)
		claim(sentence, "faster, although their own quantile does not show it", most > 0.95)
		claim(sentence, "are new", c.Selected.Base.Count == 0)
		claim(sentence, "have ended", c.Selected.Current.Count == 0)
		checkShares(sentence)
	}

	for _, m := range e.Movers {
		detail := display.MoverDetail(e.Q, m)
		match := timesSlower.FindStringSubmatch(display.AverageChange(m))
		factor, _ := strconv.ParseFloat(match[1], 64)
		if match[2] == "faster" {
			factor = 1 / factor
		}

		least, most := printedFactors(m.Selected)
		isAlike := least > factor/1.3 && most < factor*1.3
		sentence := match[0] + ". " + detail
		claim(sentence, ", and their ", isAlike || strings.Contains(detail, "can differ"))
		claim(sentence, "times slower", m.Factor > 1)
		claim(sentence, "times faster", m.Factor < 1)
		checkShares(detail)
	}

	if e.Replacement != nil {
		checkShares(display.Replacement(e.Replacement))
	}
	for _, note := range display.ExplanationNotes(e) {
		claim(note, "in both windows", strings.HasSuffix(note, "in both windows."))
	}
}
