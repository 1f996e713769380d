package promapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
)

// This file calls the upstream Prometheus. Only the parameters named in this file are forwarded,
// because any other parameter, such as a tenant, could widen the caller's access.

var (
	listParameters = []string{"match[]", "start", "end", "limit"}
	ruleParameters = []string{"type", "rule_name[]", "rule_group[]", "file[]", "exclude_alerts", "match[]", "group_limit", "group_next_token"}
)

// listDecodingFactor is the ratio of the memory of a decoded list to the size of its JSON.
const listDecodingFactor = 10

// pickParameters returns the request's parameters with the given names.
func (p *apiRequest) pickParameters(names ...string) url.Values {
	form := make(url.Values)
	for _, name := range names {
		if p.form.Has(name) {
			form[name] = p.form[name]
		}
	}
	return form
}

// callUpstream calls the upstream Prometheus. An optional call does not wait for one that hangs.
func (p *apiRequest) callUpstream(ctx context.Context, path string, form url.Values) (upstream.Response, error) {
	if promql.IsOptional(ctx) {
		return p.upstream.CallOptional(ctx, path, form)
	}
	return p.upstream.Call(ctx, path, form)
}

// queryUpstream evaluates an expression at the upstream Prometheus. It implements promql.Upstream.
func (p *apiRequest) queryUpstream(ctx context.Context, expression string, at promql.Instants) (json.RawMessage, promql.Notes, error) {
	path, form := "query", p.pickParameters("timeout", "lookback_delta")
	// forward the limit only with the whole query; limiting a subexpression would change the result
	if expression == p.form.Get("query") && at == p.instants {
		form = p.pickParameters("timeout", "lookback_delta", "limit", "stats")
	} else if at.Step > 0 && at.From%at.Step != 0 {
		form.Set("nocache", "1") // VictoriaMetrics would move the steps to multiples of their length
	}
	form.Set("query", expression)
	if at.Step == 0 {
		form.Set("time", formatMillisAsSeconds(at.From))
	} else {
		path = "query_range"
		form.Set("start", formatMillisAsSeconds(at.From))
		form.Set("end", formatMillisAsSeconds(at.To))
		form.Set("step", formatMillisAsSeconds(at.Step))
	}
	res, err := p.callUpstream(ctx, path, form)
	return res.Data, promql.Notes{Warnings: res.Warnings, Infos: res.Infos}, err
}

// upstreamOnlyEndpoint returns an endpoint that forwards the named parameters to the upstream
// Prometheus and relays its data. If no upstream is configured, the endpoint's data is emptyJSON.
func upstreamOnlyEndpoint(path, emptyJSON string, parameters ...string) endpointFunc {
	return func(p *apiRequest) (dataWriter, error) {
		if p.upstream == nil {
			return jsonTextWriter(emptyJSON), nil
		}
		p.isUpstreamOnly = true
		res, err := p.upstream.Call(p.ctx, path, p.pickParameters(parameters...))
		p.Merge(promql.Notes{Warnings: res.Warnings, Infos: res.Infos})
		return rawJSONWriter(res.Data), err
	}
}

// fetchUpstreamList fetches a list from the upstream Prometheus, if one is configured, and decodes
// it into the argument list. If dmt has entries of its own to return, as hasLocalEntries indicates,
// a failed call only adds a warning.
func (p *apiRequest) fetchUpstreamList(path string, hasLocalEntries bool, list any, parameters ...string) error {
	if p.upstream == nil {
		return nil
	}
	call := func(ctx context.Context) error {
		res, err := p.callUpstream(ctx, path, p.pickParameters(parameters...))
		if err != nil {
			return err
		}
		p.Merge(promql.Notes{Warnings: res.Warnings, Infos: res.Infos})
		if err := querymem.From(ctx).Need(querymem.Upstream, len(res.Data), listDecodingFactor); err != nil {
			return err
		}
		if err := json.Unmarshal(res.Data, list); err != nil {
			return connect.NewError(connect.CodeUnavailable, fmt.Errorf("upstream Prometheus at %s: unexpected data: %w", p.upstream, err))
		}
		return nil
	}
	if p.isUpstreamOnly = !hasLocalEntries; p.isUpstreamOnly {
		return call(p.ctx)
	}
	if err := promql.Optionally(p.ctx, call); err != nil {
		p.Warn("the list has only dmt's metrics: %v", err)
	}
	return p.ctx.Err()
}
