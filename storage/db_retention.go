package storage

import (
	"errors"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A retention rule raises the retention cutoffs of all tiers for some names, to the rule cutoff. Readers
// ignore the earlier rows of such a name, writers add none, and no check expects them. flush_retention.go
// drops them. See "Retention rules" in DESIGN.md.

// RetentionRules returns the retention rules as of the last applied entry.
func (db *DB) RetentionRules() retention.Rules {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.appliedState.retentionRules
}

// KeptFromOf is KeptFrom for one metric name, for which retention rules may give a later time.
func (db *DB) KeptFromOf(name string) int64 {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return max(db.appliedState.oldestRetainedTime(nodeRows), db.appliedState.ruleCutoff(name))
}

// PreviewRetentionRule returns the rules that a KindRetentionRule entry would leave now, or the
// *window.InputError for which that entry would be ignored.
func (db *DB) PreviewRetentionRule(rule retention.Rule) (retention.Rules, error) {
	db.mu.RLock()
	defer db.mu.RUnlock()

	if db.cluster.ID == "" {
		return retention.Rules{}, ErrNotInitialised
	}
	return db.retentionRulesWith(rule)
}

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
	return s.retentionRules.Cutoff(window.Metric(strings.TrimPrefix(text, rows.ShadowMark)).Name())
}

// ruleCutoffOf returns the rule cutoff of a metric or total.
func (s *state) ruleCutoffOf(m *metric) int64 {
	if m.asTotal != nil {
		return s.ruleCutoff(m.asTotal.totalSet.family.name)
	}
	return s.ruleCutoff(m.name)
}

// hasExpiredByRule reports whether a time precedes the rule cutoff of a metric or total. It is fast for
// recent times.
func (s *state) hasExpiredByRule(m *metric, at int64) bool {
	return at < s.retentionRules.LatestCutoff() && at < s.ruleCutoffOf(m)
}

// cutoffsOfName returns the retention cutoffs of the tiers, raised to the rule cutoff of a name.
func (s *state) cutoffsOfName(text string) retentionCutoffs {
	cutoff := s.ruleCutoff(text)
	if cutoff == window.MinTime {
		return s.cutoffs
	}

	raised := retentionCutoffs{slices.Clone(s.cutoffs.nodeRows), slices.Clone(s.cutoffs.fleetRows)}
	for tier := range raised.nodeRows {
		raised.nodeRows[tier] = max(raised.nodeRows[tier], cutoff)
		raised.fleetRows[tier] = max(raised.fleetRows[tier], cutoff)
	}
	return raised
}

// restrictToName makes the view read as if all tiers had the retention of one name.
func (v *view) restrictToName(name string) {
	if v.snapshotState.retentionRules.Exist() {
		restricted := *v.snapshotState
		restricted.cutoffs = restricted.cutoffsOfName(name)
		v.snapshotState = &restricted
	}
}

// metricsByRuleCutoff groups metric numbers by their rule cutoffs, of which there are few.
type metricsByRuleCutoff map[int64]*rows.NodeSet

func (c metricsByRuleCutoff) add(metric uint32, cutoff int64) {
	if cutoff == window.MinTime {
		return
	}
	if c[cutoff] == nil {
		c[cutoff] = new(rows.NodeSet)
	}
	c[cutoff].Add(metric)
}

func (c metricsByRuleCutoff) hasExpired(metric uint32, at int64) bool {
	for cutoff, metrics := range c {
		if at < cutoff && metrics.Has(metric) {
			return true
		}
	}
	return false
}
