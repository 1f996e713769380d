//go:build stack && linux

package stacktest

import (
	"fmt"
	"maps"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"
)

// timelinessReport prints tables with a column for each system, and reports the headline figures as metrics.
// It writes to stdout, because the log of a benchmark is truncated.
type timelinessReport struct {
	b       *testing.B
	systems []*measuredSystem // Prometheus is first
	queries []fleetQuery
	table   *tabwriter.Writer
}

func (r *timelinessReport) printAll() {
	r.table = tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	r.printOwnShares()
	for _, mode := range evaluationModes {
		r.printErrors(mode)
	}
	r.printDelays("fire", true)
	r.printDelays("resolve", false)
	r.printSteadyRates()
	r.printBounds()
	r.table.Flush()

	r.printNotes()
	r.b.ReportMetric(0, "ns/op") // omits it
}

func (r *timelinessReport) printHeader(title string) {
	fmt.Fprintln(r.table)
	r.printRow(title, func(s *measuredSystem) string { return s.name })
}

func (r *timelinessReport) printRow(title string, formatCell func(*measuredSystem) string) {
	cells := []string{title}
	for _, s := range r.systems {
		cells = append(cells, formatCell(s))
	}
	fmt.Fprintln(r.table, strings.Join(cells, "\t"))
}

func (r *timelinessReport) selectQueries(matches func(fleetQuery) bool) []fleetQuery {
	return slices.DeleteFunc(slices.Clone(r.queries), func(q fleetQuery) bool { return !matches(q) })
}

// queryGroup is the queries of one row.
type queryGroup struct {
	name    string
	queries []fleetQuery
}

// groupScoredQueries returns the queries of the bursty jobs, and their groups by job and window.
func (r *timelinessReport) groupScoredQueries() (all []fleetQuery, groups []queryGroup) {
	all = r.selectQueries(func(q fleetQuery) bool { return !q.job.isSteady && q.indicator != boundsIndicator })
	for _, q := range all {
		name := strings.TrimSuffix(q.String(), " "+q.name)
		if len(groups) == 0 || groups[len(groups)-1].name != name {
			groups = append(groups, queryGroup{name: name})
		}
		last := &groups[len(groups)-1]
		last.queries = append(last.queries, q)
	}
	return all, groups
}

func (s *measuredSystem) collectObservations(mode evaluationMode, queries []fleetQuery) (all []observation) {
	for _, q := range queries {
		all = append(all, s.observations[mode][q]...)
	}
	return all
}

// printOwnShares also fails the benchmark if the working tree's build forwards too many steps. The steady jobs
// are judged separately, so that they cannot raise the share of the others.
func (r *timelinessReport) printOwnShares() {
	bursty, groups := r.groupScoredQueries()
	steady := r.selectQueries(func(q fleetQuery) bool { return q.job.isSteady && q.indicator == rateIndicator })
	totals := []queryGroup{{"bursty", bursty}, {"steady", steady}}

	r.printHeader("STEPS FROM DMT, %")
	for _, mode := range evaluationModes {
		for i, group := range slices.Concat(groups, totals) {
			r.printRow(fmt.Sprint(mode, " ", group.name), func(s *measuredSystem) string {
				if !s.hasUpstream {
					return "-"
				}

				share := ownShare(s.collectObservations(mode, group.queries))
				if i == len(groups) {
					r.b.ReportMetric(100*share, fmt.Sprintf("%s-%s-own-%%", s.name, mode))
				}
				if i >= len(groups) && s.name == treeBuild && share < minOwnShare {
					r.b.Errorf("dmt answered %.1f %% of the %s steps of the %s jobs, want %v %%",
						100*share, mode, group.name, 100*minOwnShare)
				}
				return fmt.Sprintf("%.1f", 100*share)
			})
		}
	}
}

func (r *timelinessReport) printErrors(mode evaluationMode) {
	errorPercent := func(s *measuredSystem, queries []fleetQuery) float64 {
		var percents []float64
		for _, q := range queries {
			percents = append(percents, 100*relativeError(s.observations[mode][q]))
		}
		return meanOfNumbers(percents)
	}
	printGroup := func(name string, queries ...fleetQuery) {
		r.printRow(name, func(s *measuredSystem) string {
			percent := errorPercent(s, queries)
			if !s.isDMT {
				return fmt.Sprintf("%.1f", percent)
			}
			return fmt.Sprintf("%.1f (%+.1f)", percent, percent-errorPercent(r.systems[0], queries))
		})
	}

	all, groups := r.groupScoredQueries()
	r.printHeader(strings.ToUpper(string(mode)) + " ERROR, % (excess)")
	for _, group := range groups {
		printGroup(group.name, group.queries...)
		for _, q := range group.queries {
			printGroup("  "+q.name, q)
		}
	}
	printGroup("all", all...)

	for _, s := range r.systems {
		r.b.ReportMetric(errorPercent(s, all), fmt.Sprintf("%s-%s-error-%%", s.name, mode))
	}
}

// measureDelays returns each system's delays in seconds, and the number of crossings that it missed. The delays
// are of the crossings that no system missed, so that their means are comparable.
func (r *timelinessReport) measureDelays(queries []fleetQuery, isRising bool) (map[*measuredSystem][]float64, map[*measuredSystem]int) {
	delays, missed := map[*measuredSystem][]float64{}, map[*measuredSystem]int{}
	for _, q := range queries {
		hold := q.job.interval + 40*time.Second // exceeds the lateness of any system
		for _, c := range findCrossings(r.systems[0].observations[modeLive][q], q.threshold, hold) {
			if c.isRising != isRising {
				continue
			}

			seen := map[*measuredSystem]time.Duration{}
			for _, s := range r.systems {
				if delay, isSeen := alertDelay(s.observations[modeLive][q], q.threshold, c); isSeen {
					seen[s] = delay
				} else {
					missed[s]++
				}
			}
			if len(seen) == len(r.systems) {
				for s, delay := range seen {
					delays[s] = append(delays[s], delay.Seconds())
				}
			}
		}
	}
	return delays, missed
}

func (r *timelinessReport) printDelays(event string, isRising bool) {
	all, groups := r.groupScoredQueries()
	r.printHeader("DELAY TO " + strings.ToUpper(event) + ", s: mean/max (excess)")
	for i, group := range append(groups, queryGroup{"all", all}) {
		delays, missed := r.measureDelays(group.queries, isRising)
		baseline := delays[r.systems[0]]

		r.printRow(fmt.Sprintf("%s, %d crossings", group.name, len(baseline)), func(s *measuredSystem) string {
			cell := "-"
			if len(baseline) > 0 {
				mean := meanOfNumbers(delays[s])
				cell = fmt.Sprintf("%.1f/%.0f", mean, slices.Max(delays[s]))
				if s.isDMT {
					cell += fmt.Sprintf(" (%+.1f)", mean-meanOfNumbers(baseline))
				}
				if i == len(groups) {
					r.b.ReportMetric(mean, fmt.Sprintf("%s-%s-s", s.name, event))
				}
			}
			if missed[s] > 0 {
				cell += fmt.Sprintf(", %d missed", missed[s])
			}
			return cell
		})
	}
}

func (r *timelinessReport) printSteadyRates() {
	queries := r.selectQueries(func(q fleetQuery) bool { return q.job.isSteady && q.indicator == rateIndicator })
	largest := map[*measuredSystem]float64{}

	r.printHeader(fmt.Sprintf("STEADY RATE OF %d: min-max", steadyRate))
	for _, mode := range evaluationModes {
		for _, q := range queries {
			r.printRow(fmt.Sprint(mode, " ", q), func(s *measuredSystem) string {
				if len(s.observations[mode][q]) == 0 {
					return "-"
				}

				low, high := math.Inf(1), math.Inf(-1)
				for _, o := range s.observations[mode][q] {
					low, high = min(low, o.value), max(high, o.value)
					largest[s] = max(largest[s], 100*math.Abs(o.value/steadyRate-1))
				}
				return fmt.Sprintf("%.2f-%.2f", low, high)
			})
		}
	}

	r.printRow("largest deviation, %", func(s *measuredSystem) string {
		r.b.ReportMetric(largest[s], s.name+"-steady-deviation-%")
		return fmt.Sprintf("%.1f", largest[s])
	})
	r.printRow("live steps that sag", func(s *measuredSystem) string {
		n := 0
		for _, q := range queries {
			n += countSags(s.observations[modeLive][q], s.observations[modePast][q])
		}
		return fmt.Sprint(n)
	})
}

func (r *timelinessReport) printBounds() {
	const roundingError = 1e-9
	queries := r.selectQueries(func(q fleetQuery) bool { return q.indicator == boundsIndicator })

	r.printHeader("RATES OUTSIDE dmt_bound (farthest)")
	for _, mode := range evaluationModes {
		r.printRow(string(mode), func(s *measuredSystem) string {
			if !s.isDMT {
				return "-"
			}

			var checked, outside int
			var farthest float64
			for _, o := range s.collectObservations(mode, queries) {
				if !o.isAbsent {
					checked++
				}
				if o.value > roundingError {
					outside++
					farthest = max(farthest, o.value)
				}
			}
			return fmt.Sprintf("%d of %d (%.2g)", outside, checked, farthest)
		})
	}
}

// noteDetails matches the parts of a note that vary: selectors, numbers, and the advice or list after a colon.
var noteDetails = regexp.MustCompile(`\{[^}]*\}?|\b\d+\b|: .*`)

// printNotes prints the number of steps for each reason for forwarding, and for each warning.
func (r *timelinessReport) printNotes() {
	queries := r.selectQueries(func(q fleetQuery) bool { return q.indicator != boundsIndicator })
	steps := map[string]float64{}
	for _, s := range r.systems {
		for _, mode := range evaluationModes {
			for _, o := range s.collectObservations(mode, queries) {
				for _, note := range o.notes {
					kind, text, _ := strings.Cut(note, ": ")
					key := fmt.Sprintf("%s, %s, %s: %s", s.name, mode, kind, noteDetails.ReplaceAllString(text, ".."))
					if strings.HasPrefix(note, forwardedPrefix) {
						steps[key] += o.forwarded
					} else {
						steps[key]++
					}
				}
			}
		}
	}

	fmt.Println("\n STEPS  NOTE")
	for _, key := range slices.Sorted(maps.Keys(steps)) {
		fmt.Printf("%6.0f  %s\n", steps[key], key)
	}
	fmt.Println()
}

// formatCSV returns all observations. An absent value is empty.
func (r *timelinessReport) formatCSV(start time.Time) []byte {
	text := []byte("time,offset,mode,system,query,value,truth,forwarded\n")
	for _, mode := range evaluationModes {
		for _, q := range r.queries {
			for _, s := range r.systems {
				for _, o := range s.observations[mode][q] {
					value := fmt.Sprint(o.value)
					if o.isAbsent {
						value = ""
					}
					unixSeconds := float64(start.Add(o.at).UnixMilli()) / 1000
					text = fmt.Appendf(text, "%.3f,%.3f,%s,%s,%v,%s,%v,%.4g\n",
						unixSeconds, o.at.Seconds(), mode, s.name, q, value, o.truth, o.forwarded)
				}
			}
		}
	}
	return text
}
