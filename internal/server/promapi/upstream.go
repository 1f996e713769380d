package promapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/promql"
)

// This file makes the calls to the upstream Prometheus. Only the parameters that are named here
// are passed on: another one, such as a tenant, could widen the caller's access.

var (
	listParameters = []string{"match[]", "start", "end", "limit"}
	ruleParameters = []string{"type", "rule_name[]", "rule_group[]", "file[]", "exclude_alerts", "match[]", "group_limit", "group_next_token"}
)

// formOf returns some of the request's parameters.
func (p *request) formOf(names ...string) url.Values {
	form := make(url.Values)
	for _, name := range names {
		if p.form.Has(name) {
			form[name] = p.form[name]
		}
	}
	return form
}

// queryUpstream is a promql.Upstream.
func (p *request) queryUpstream(ctx context.Context, expression string, at promql.Instants) (json.RawMessage, promql.Notes, error) {
	path, form := "query", p.formOf("timeout", "lookback_delta")
	if expression == p.form.Get("query") { // a limit on a part would change the result
		form = p.formOf("timeout", "lookback_delta", "limit", "stats")
	}
	if form.Set("query", expression); at.Step == 0 {
		form.Set("time", secondsText(at.From))
	} else {
		path = "query_range"
		form.Set("start", secondsText(at.From))
		form.Set("end", secondsText(at.To))
		form.Set("step", secondsText(at.Step))
	}
	res, err := p.upstream.Call(ctx, path, form)
	return res.Data, promql.Notes{Warnings: res.Warnings, Infos: res.Infos}, err
}

// fromUpstream returns an endpoint of which dmt has no data itself.
func fromUpstream(path, empty string, parameters ...string) endpoint {
	return func(p *request) (data, error) {
		if p.upstream == nil {
			return text(empty), nil
		}
		res, err := p.upstream.Call(p.ctx, path, p.formOf(parameters...))
		p.Merge(promql.Notes{Warnings: res.Warnings, Infos: res.Infos})
		return raw(res.Data), err
	}
}

// upstreamList decodes the upstream's part of a list into list, if there is an upstream. If dmt
// has a part of its own, a failure is only a warning.
func (p *request) upstreamList(path string, haveOwn bool, list any, parameters ...string) error {
	if p.upstream == nil {
		return nil
	}
	call := func(ctx context.Context) error {
		res, err := p.upstream.Call(ctx, path, p.formOf(parameters...))
		if err != nil {
			return err
		}
		p.Merge(promql.Notes{Warnings: res.Warnings, Infos: res.Infos})
		if err := json.Unmarshal(res.Data, list); err != nil {
			return connect.NewError(connect.CodeUnavailable, fmt.Errorf("upstream Prometheus at %s: unexpected data: %w", p.upstream, err))
		}
		return nil
	}
	if !haveOwn {
		return call(p.ctx)
	}
	if err := promql.Optionally(p.ctx, call); err != nil {
		p.Warn("the list has only dmt's metrics: %v", err)
	}
	return p.ctx.Err()
}
