package bench

import (
	"context"
	"strconv"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

const (
	// maxAgeDays limits --age to ten years.
	maxAgeDays = 3650

	// labelSetsPerCount is the number of past label sets that one query counts, unless a single day has more. A
	// larger value needs more query memory. A smaller value takes more queries.
	labelSetsPerCount = 100_000

	// generationsWithCheckpoints is the number of daily roll-outs whose streams a member remembers: those of a
	// week, and the live one.
	generationsWithCheckpoints = 8

	// minStreamsWhileAgeing exceeds the streams that are sent in ten seconds. A member holds new classic histograms for
	// that time, and ingests them in any order. With a smaller limit it would evict newer streams, and then ignore
	// the older ones. A larger limit leaves a small fleet with more checkpoints than a real one has.
	minStreamsWhileAgeing = 200_000
)

// age sends the past roll-outs of --age, and waits until the servers have stored them. It uses remote write rather
// than a preloaded file, so that other builds, other products and an existing cluster get the same history.
func (r *fleetRun) age(ctx context.Context) error {
	if r.options.ageDays == 0 {
		return nil
	}

	// Checkpoints expire by the log clock, which does not pass through the past days. A lower limit evicts
	// them instead.
	maxStreams := min(max(generationsWithCheckpoints*r.options.seriesCount, minStreamsWhileAgeing), validate.DefaultMaxStreams)
	if err := r.restartMembers(ctx, "--max-streams", strconv.Itoa(maxStreams)); err != nil {
		return err
	}

	r.printProgress("sending %d daily roll-outs", r.options.ageDays)
	err := r.measureIngest(ctx, "age", func() error {
		if err := r.sendPastDays(ctx); err != nil {
			return err
		}
		return r.waitUntilFlushedAndIdle(ctx)
	})
	if err != nil {
		return err
	}

	r.reportAge()
	if err := r.restartMembers(ctx); err != nil {
		return err
	}
	return r.awaitTotals(ctx)
}

// restartMembers restarts the local dmt members, with extraFlags for this run of their processes only.
func (r *fleetRun) restartMembers(ctx context.Context, extraFlags ...string) error {
	for _, s := range r.servers {
		if s.cluster == nil || s.product() != productDMT {
			continue
		}

		m := s.cluster.members[0]
		if err := m.stop(); err != nil {
			return err
		}
		if err := m.start(extraFlags...); err != nil {
			return err
		}
		s.pid = m.cmd.Process.Pid

		if err := s.cluster.waitForVoters(ctx, 1, max(clusterWaitTimeout, r.opts.maxLoadTime)); err != nil {
			return err
		}
	}
	return nil
}

// sendPastDays sends one generation of pods for each day, the oldest first.
func (r *fleetRun) sendPastDays(ctx context.Context) error {
	m := &r.sentDataManifest
	reportedAt := time.Now()
	for daysAgo := r.options.ageDays; daysAgo > 0; daysAgo-- {
		for requests, added := range m.PastDay(daysAgo) {
			if err := r.sendToAllServers(ctx, requests); err != nil {
				return err
			}
			m.Aged = m.Aged.Add(added)
		}

		m.AgeDays++
		m.Totals = m.Aged

		if time.Since(reportedAt) > progressInterval {
			reportedAt = time.Now()
			r.printProgress("%d of %d roll-outs sent", m.AgeDays, r.options.ageDays)
		}
	}
	return nil
}

// countBounds divides all time into spans that one query each can count. The first and last bound are empty, which
// means open. The others are midnights in UTC, where no bucket of up to a day is cut.
func (m *fleetManifest) countBounds() []string {
	const day = 24 * time.Hour
	bounds := []string{""}
	if m.Classic {
		daysPerCount := max(1, labelSetsPerCount/m.Series)
		midnight := time.Unix(m.Begin, 0).UTC().Truncate(day)
		for daysAgo := m.AgeDays - daysPerCount; daysAgo >= 0; daysAgo -= daysPerCount {
			bounds = append(bounds, midnight.AddDate(0, 0, -daysAgo).Format(time.RFC3339))
		}
	}
	return append(bounds, "")
}

// reportAge reports the days, names and values of the past roll-outs, if there are any.
func (r *fleetRun) reportAge() {
	m := &r.sentDataManifest
	if m.AgeDays == 0 {
		return
	}

	series := float64(m.AgeDays) * float64(m.Series)
	r.reportResult("age_days", float64(m.AgeDays), "days", "with one roll-out of all pods each")
	if m.PastIntervalSeconds > 0 {
		r.reportResult("age_interval", float64(m.PastIntervalSeconds), "s", "between the scrapes of those days")
	}
	r.reportResult("age_pods", series/float64(fleet.SeriesPerPod), "pods", "past ones, each a node")
	r.reportResult("age_series", series, "series", "of those pods")
	if m.Classic {
		r.reportResult("age_label_sets", series, "sets", "with the pod label of those pods")
	}
	r.reportResult("age_values", float64(m.Aged.Values), "values", "included in values_sent")
}
