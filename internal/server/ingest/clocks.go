package ingest

import (
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// clockAlarmDuration is how long the alarm clocks_differ outlasts the last write that had to wait. It must exceed the
// back-off of a client.
const clockAlarmDuration = 30 * time.Second

// clockAlarm describes a write that had to wait for the log clock.
type clockAlarm struct {
	text     string
	raisedAt time.Time
	logClock time.Time
}

// checkClocks returns a temporary error if an entry is too new or too old for the log clock, but not for the clock of
// its sender. Either clock may be wrong, and a rejection would destroy the values. It runs on the leader.
// report may be nil, and batches is not empty.
func (in *Ingester) checkClocks(v *validate.Validator, report *dmtv1.ClockReport, batches []*dmtv1.Batch) error {
	// Without a report, the times of the values are the only sign of the sender's clock.
	if entries := batches[0].GetEntries(); report == nil && len(entries) > 0 {
		in.Node.ObserveSenderClock(entries[len(entries)-1].GetStart() * 1000)
	}
	if report.GetSentMs() == 0 || v.ClockUnsynced {
		return nil
	}
	in.Node.ObserveSenderClock(report.GetSentMs())

	// An idle log clock lags by some seconds.
	logClock := time.UnixMilli(in.Node.ClockMs())
	senderClock := time.UnixMilli(report.GetSentMs() + report.GetCorrectionMs())
	if senderClock.Sub(logClock).Abs() <= 2*api.MaxClockSkew {
		return nil
	}

	newestStart := senderClock.Add(window.MaxFuture).Unix()
	hasPresentExpired := senderClock.Unix() < v.OldestStart
	for _, b := range batches {
		for _, e := range b.GetEntries() {
			start := e.GetStart()
			mustWait := v.IsTooNew(start) && start <= newestStart || start < v.OldestStart && hasPresentExpired
			if !mustWait || window.CheckNode(e.GetNode()) != nil {
				continue
			}
			return in.RaiseClockAlarm(window.Metric(e.GetMetric()), e.GetNode(), senderClock)
		}
	}
	return nil
}

// RaiseClockAlarm raises the alarm clocks_differ, and returns the temporary error that makes the node's write wait.
// It names the metric, because an exporter may give up, and log nothing.
func (in *Ingester) RaiseClockAlarm(metric window.Metric, node string, senderClock time.Time) error {
	logClock := time.UnixMilli(in.Node.ClockMs())
	text := fmt.Sprintf("the cluster's clock is %s, but that of the node %q is %s, so its values of %.200q wait: correct the clock that is wrong",
		window.FormatTime(logClock.Unix()), node, window.FormatTime(senderClock.Unix()), metric.Name())
	in.clockAlarm.Store(&clockAlarm{text: text, raisedAt: time.Now(), logClock: logClock})

	detail := api.ErrorDetail{Reason: api.ReasonClocksDiffer, RetryAfterMs: api.ShortRetryMs}
	return api.Error(connect.CodeResourceExhausted, detail, "%s", text)
}

// ClockAlarms returns the alarm clocks_differ while writes wait for the log clock.
func (in *Ingester) ClockAlarms() []raftfsm.Alarm {
	a := in.clockAlarm.Load()
	if a == nil || time.Since(a.raisedAt) > clockAlarmDuration {
		return nil
	}
	if time.UnixMilli(in.Node.ClockMs()).Sub(a.logClock).Abs() > 2*clockAlarmDuration {
		return nil // the cluster's clock has been set, so the text is outdated
	}
	return []raftfsm.Alarm{{Name: "clocks_differ", Text: a.text}}
}

// maxMistimedNodes bounds the nodes of one request that are listed with a wrong clock. With more, a process
// that records for thousands of nodes would displace the other senders.
const maxMistimedNodes = 8

// confirmClockSkew returns how far a client's clock is ahead, or behind if negative. It returns 0 unless
// this member's clock agrees with the report, which may be nil, outdated, or based on a wrong log clock.
func confirmClockSkew(report *dmtv1.ClockReport, receivedAt time.Time) time.Duration {
	// The time of a wrong clock must fit into Unix nanoseconds.
	const limit = 100 * 365 * 24 * time.Hour

	// A slow upload lowers this difference, so it proves only that a clock is ahead.
	ahead := time.UnixMilli(report.GetSentMs()).Sub(receivedAt)

	switch {
	case report.GetAheadMs() > 0 && ahead > api.MaxClockSkew:
		return min(ahead, limit)
	case report.GetAheadMs() < 0 && ahead < -api.MaxClockSkew:
		return time.Duration(max(report.GetAheadMs(), -limit.Milliseconds())) * time.Millisecond
	}
	return 0
}

// listMistimedSketches describes the sketches that a request has newly stored for its first nodes.
func listMistimedSketches(batches []*dmtv1.Batch, results []*dmtv1.BatchResult) (sketches []outcome.Point) {
	var nodes []string
	for i := range min(len(batches), len(results)) {
		if results[i].GetStatus() != dmtv1.BatchResult_APPLIED {
			continue
		}

		isRejected := make(map[int]bool)
		for _, r := range results[i].GetRefused() {
			isRejected[int(r.GetEntry())] = true
		}

		for k, e := range batches[i].GetEntries() {
			isNewNode := !slices.Contains(nodes, e.GetNode())
			if isRejected[k] || isNewNode && len(nodes) == maxMistimedNodes {
				continue
			}
			if isNewNode {
				nodes = append(nodes, e.GetNode())
			}
			sketches = append(sketches, describeEntry(e))
		}
	}
	return sketches
}
