package storage

import (
	"errors"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A retention rule raises the retention cutoffs of all tiers for some names, to the rule cutoff. Only this
// file applies it: readers restrict their view to a name, and writers and checks ask for the cutoff of a name
// or metric. The sweep drops the earlier rows. See "Retention rules" in DESIGN.md.

func (sm *stateMachine) retentionRulesWith(rule retention.Rule) (retention.Rules, error) {
	s, tiers := &sm.appliedState, sm.cluster.Tiers
	return s.retentionRules.With(rule, s.expiryClockSeconds(), tiers[len(tiers)-1].Width)
}

func (sm *stateMachine) checkRetentionRule(rule *retention.Rule) error {
	switch {
	case rule == nil:
		return errors.New("retention rule entry has no payload")
	case sm.cluster.Format < ClusterFormat8:
		return errors.New("retention rule entry precedes cluster format 8")
	}
	return rule.Check()
}

// applyRetentionRule sets or removes a rule. It ignores one beyond the limits, which concurrent commands
// can reach although the leader has checked each of them.
func (sm *stateMachine) applyRetentionRule(rule retention.Rule) {
	if rules, err := sm.retentionRulesWith(rule); err == nil {
		sm.appliedState.retentionRules = rules
		sm.currentHead.needsFlush = true
	}
}

// ruleCutoff returns the rule cutoff of a name, or window.MinTime. text may be a metric or a selector.
// Quarantined values expire with their name.
func (s *state) ruleCutoff(text string) int64 {
	if !s.retentionRules.Exist() {
		return window.MinTime
	}

	// A delete leaves the rows that a rule has expired to the sweep, whose progress differs between members. They must
	// stay expired when their name is erased.
	if rows.IsPlaceholder(text) {
		return s.retentionRules.LatestCutoff()
	}
	return s.retentionRules.Cutoff(window.Metric(strings.TrimPrefix(text, rows.ShadowMark)).Name())
}

// forName returns the state as it applies to one name, whose rule cutoff raises the cutoffs of all tiers.
// The result must not be modified.
func (s *state) forName(text string) *state {
	cutoff := s.ruleCutoff(text)
	if cutoff == window.MinTime {
		return s
	}

	ofRule := slices.Repeat([]int64{cutoff}, len(s.cutoffs.nodeRows))
	raised := *s
	raised.cutoffs = s.cutoffs.atLeast(retentionCutoffs{ofRule, ofRule})
	return &raised
}

// oldestRetainedTimeOf is oldestRetainedTime for one name.
func (s *state) oldestRetainedTimeOf(text string, kind rowKind) int64 {
	return max(s.oldestRetainedTime(kind), s.ruleCutoff(text))
}

// rowDropCutoffOf is rowDropCutoff for one name. The sweep does not wait for the tier's cutoff.
func (s *state) rowDropCutoffOf(name string, tier int, kind rowKind) int64 {
	return max(s.rowDropCutoff(tier, kind), s.ruleCutoff(name))
}

// mayDropRow reports whether a bucket of a metric or total precedes its rowDropCutoffOf.
func (s *state) mayDropRow(m *metric, tier int, kind rowKind, start int64) bool {
	return start < s.rowDropCutoff(tier, kind) || s.maySweepRow(m, start)
}

// hasBaseBucketExpired reports whether a base bucket of a metric is no longer retained.
func (s *state) hasBaseBucketExpired(m *metric, start int64) bool {
	return start < s.cutoffs.fleetRows[0] || s.maySweepRow(m, start)
}

// maySweepRow reports whether a bucket precedes the rule cutoff of a metric or total. It is called for every
// row that is written, so it matches no rules for a recent time.
func (s *state) maySweepRow(m *metric, start int64) bool {
	return start < s.retentionRules.LatestCutoff() && start < s.ruleCutoff(m.retainedName())
}

// mayLackBaseRows reports whether a metric whose values begin at a time may have lost base buckets to expiry.
func (s *state) mayLackBaseRows(first int64) bool {
	hasTierExpired := len(s.cutoffs.nodeRows) == 0 || max(s.cutoffs.nodeRows[0], s.cutoffs.fleetRows[0]) > window.MinTime
	return hasTierExpired || first < s.retentionRules.LatestCutoff()
}

// retainedName returns the text that decides the retention of a metric or total.
func (m *metric) retainedName() string {
	if m.asTotal != nil {
		return m.asTotal.totalSet.family.name
	}
	return m.name
}

// Kept holds the retention cutoffs of a tier for node rows and fleet rows, in Unix seconds. A
// cutoff is window.MinTime if nothing has ever expired.
type Kept struct{ Node, Fleet int64 }

// previewRetention implements DB.Retention.
func (sm *stateMachine) previewRetention(other window.Tiers) (tiers window.Tiers, now, then []Kept, err error) {
	if sm.cluster.ID == "" {
		return nil, nil, nil, ErrNotInitialised
	}
	if other == nil {
		other = sm.cluster.Tiers
	}
	if err := other.Check(); err != nil {
		return nil, nil, nil, err
	}
	if !sm.cluster.Tiers.SameWidths(other) {
		return nil, nil, nil, &window.InputError{
			Field: "retention", Reason: window.ReasonBadTiers,
			Message: "the widths of the tiers are fixed when the cluster is formed; this cluster's tiers are:\n" + sm.cluster.Tiers.String(),
		}
	}
	cutoffs, moved := sm.appliedState.cutoffs, sm.appliedState.cutoffsFor(other)
	for i := range sm.cluster.Tiers {
		now = append(now, Kept{cutoffs.nodeRows[i], cutoffs.fleetRows[i]})
		then = append(then, Kept{moved.nodeRows[i], moved.fleetRows[i]})
	}
	return slices.Clone(sm.cluster.Tiers), now, then, nil
}

// rowKind distinguishes fleet rows from node rows.
type rowKind uint8

const (
	fleetRows   rowKind = iota // all nodes merged
	nodeRows                   // one for each node
	nodeRowKeys                // node rows whose sketches may be omitted, so only fleet rows are read
)

// retentionCutoffs holds, per tier, the time before which node rows and fleet rows have expired.
type retentionCutoffs struct{ nodeRows, fleetRows []int64 }

func (h retentionCutoffs) forRowKind(kind rowKind) []int64 {
	if kind == fleetRows {
		return h.fleetRows
	}
	return h.nodeRows
}

// atLeast returns the later of h and o for each tier.
func (h retentionCutoffs) atLeast(o retentionCutoffs) (later retentionCutoffs) {
	for tier := range h.nodeRows {
		later.nodeRows = append(later.nodeRows, max(h.nodeRows[tier], o.nodeRows[tier]))
		later.fleetRows = append(later.fleetRows, max(h.fleetRows[tier], o.fleetRows[tier]))
	}
	return later
}
