package server

import (
	"context"
	"fmt"
	"maps"
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const alarmCutoffAhead = "cutoff_ahead"

// cutoffAlarms returns an alarm for each rule that has expired the present, under a clock that was ahead.
func (s *Server) cutoffAlarms() (alarms []raftfsm.Alarm) {
	cutoffs := s.raftNode.Store().RetentionRules().CutoffsAfter(s.raftNode.Now().Unix())
	for _, pattern := range slices.Sorted(maps.Keys(cutoffs)) {
		text := fmt.Sprintf("the retention rule for %q has expired its names until %s, because the log clock was ahead: "+
			"unless a longer rule has spared a name, its values are rejected as too_old until then, even if the rule is removed; "+
			"meanwhile, send them under a name that no rule matches",
			pattern, window.FormatTime(cutoffs[pattern]))
		alarms = append(alarms, raftfsm.Alarm{Name: alarmCutoffAhead, Text: text})
	}
	return alarms
}

// RetentionRules lists the retention rules and their names, or previews the change of a rule. It is not
// forwarded, because the leader would not know the limits of the caller's token.
func (s *Server) RetentionRules(ctx context.Context, req *dmtv1.RetentionRulesRequest) (*dmtv1.RetentionRulesResponse, error) {
	var change *retention.Rule
	if preview := req.GetPreview(); preview != nil {
		rule, err := retention.ParseRule(preview.GetPattern(), preview.GetMaxAge())
		if err != nil {
			return nil, s.errMapper.Map(err)
		}
		change = &rule
	}

	res, err := s.describeRetentionRules(ctx, change)
	if err != nil {
		return nil, s.errMapper.Map(err)
	}
	return res, nil
}

// SetRetentionRule sets or removes a retention rule. It is idempotent.
func (s *Server) SetRetentionRule(
	ctx context.Context, req *dmtv1.SetRetentionRuleRequest,
) (*dmtv1.RetentionRulesResponse, error) {
	return forward.AtLeader(ctx, s.forwarder, req, s.setRetentionRule, dmtv1connect.TrackerClient.SetRetentionRule)
}

func (s *Server) setRetentionRule(ctx context.Context, r *dmtv1.SetRetentionRuleRequest) (*dmtv1.RetentionRulesResponse, error) {
	rule, err := retention.ParseRule(r.GetRule().GetPattern(), r.GetRule().GetMaxAge())
	if err != nil {
		return nil, err
	}

	// Afterwards, the names whose values have all expired are no longer listed.
	res, err := s.describeRetentionRules(ctx, &rule)
	if err != nil {
		return nil, err
	}

	if err := s.raftNode.SetRetentionRule(ctx, rule); err != nil {
		return nil, err
	}
	s.log.Info("retention rule changed", "pattern", rule.Pattern, "max_age", retention.FormatAge(rule.MaxAgeSeconds))
	return res, nil
}

// describeRetentionRules describes the rules after a change, or the current ones if change is nil.
func (s *Server) describeRetentionRules(ctx context.Context, change *retention.Rule) (*dmtv1.RetentionRulesResponse, error) {
	before, after, err := s.raftNode.RetentionRules(ctx, change)
	if err != nil {
		return nil, err
	}

	res := new(dmtv1.RetentionRulesResponse)
	if !auth.CallerOf(ctx).Scoped { // a pattern may reveal the names of others
		res.Shortens = change != nil && before.MayShorten(*change)
		for _, rule := range after.Active() {
			res.Rules = append(res.Rules, &dmtv1.RetentionRule{Pattern: rule.Pattern, MaxAge: retention.FormatAge(rule.MaxAgeSeconds)})
		}
	}
	if change == nil && !before.Exist() {
		return res, nil
	}

	isShown := func(name string) bool {
		if change != nil {
			return change.Matches(name)
		}
		return before.MaxAgeSeconds(name) != 0
	}
	isQuarantined, err := s.listStoredNames(ctx, func(n storage.NameInRemoval) bool { return isShown(n.Name) })
	if err != nil {
		return nil, err
	}

	for _, name := range slices.Sorted(maps.Keys(isQuarantined)) {
		if !isShown(name) {
			continue
		}

		n := &dmtv1.NameRetention{
			Name: name, KeptFrom: cutoffToProto(after.Cutoff(name)),
			MaxAge: retention.FormatAge(after.MaxAgeSeconds(name)), WasMaxAge: retention.FormatAge(before.MaxAgeSeconds(name)),
		}
		res.Names = append(res.Names, n)

		if cutoff := after.Cutoff(name); cutoff > before.Cutoff(name) {
			first, err := s.raftNode.Store().FirstValue(ctx, storage.Filter{Names: []string{name}})
			if err != nil {
				return nil, err
			}
			n.DropsValues = first < cutoff || isQuarantined[name] // the times of quarantined values are not at hand
		}
	}
	return res, nil
}

// listStoredNames returns the names that the caller can see, and whether each has a quarantine. A name may
// have only quarantined values, which no listing shows.
func (s *Server) listStoredNames(ctx context.Context, awaits storage.AwaitFunc) (isQuarantined map[string]bool, _ error) {
	listed, err := s.raftNode.Store().Names(ctx, storage.Filter{Awaits: awaits})
	if err != nil {
		return nil, err
	}

	isQuarantined = make(map[string]bool, len(listed))
	for name := range listed {
		isQuarantined[name] = false
	}

	quarantines, _ := s.raftNode.Store().Rulings()
	for _, q := range quarantines {
		if metric := window.Metric(q.Metric); q.Ended == 0 && auth.CallerOf(ctx).CanSee(metric) {
			isQuarantined[metric.Name()] = true
		}
	}
	return isQuarantined, nil
}
