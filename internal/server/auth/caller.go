package auth

import (
	"context"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/window"
)

// Caller is the identity behind a request. It is shared and must not be modified.
type Caller struct {
	Name string // token name, or common name of the certificate
	role string
	// clusterHasNoTokens is set only for an anonymous caller. That caller's access ends once the
	// function returns false.
	clusterHasNoTokens           func() bool
	Scoped                       bool     // the token is limited to some metrics or nodes
	MetricPatterns               []string // sorted; empty if the token may read all metrics
	allowedMetrics, allowedNodes window.NodeMatcher
}

// internalCaller is the identity of calls from within the process.
var internalCaller = &Caller{role: tokens.RoleAdmin}

type callerContextKey struct{}

// CallerOf returns the caller of a request. A call from within the process has the admin role.
func CallerOf(ctx context.Context) *Caller {
	if c, ok := ctx.Value(callerContextKey{}).(*Caller); ok {
		return c
	}
	return internalCaller
}

// rolesByPermission lists the roles that have each permission. An admin has every permission except
// route.Member.
var rolesByPermission = map[route.Permission][]string{
	route.AnyRole:     {tokens.RoleRead, tokens.RoleWrite, tokens.RoleMetrics},
	route.Read:        {tokens.RoleRead},
	route.Write:       {tokens.RoleWrite},
	route.ReadOrWrite: {tokens.RoleRead, tokens.RoleWrite},
	route.Monitor:     {tokens.RoleMetrics},
}

// Require returns an error unless the caller's role has the permission.
func (c *Caller) Require(permission route.Permission) error {
	if c.role == tokens.RoleAdmin || slices.Contains(rolesByPermission[permission], c.role) {
		return nil
	}
	want := append(slices.Clone(rolesByPermission[permission]), tokens.RoleAdmin)
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonRole, "", strings.Join(want, ", ")),
		"the token %q has the role %s, but this request requires %s", c.Name, c.role, strings.Join(want, " or "))
}

// CanSee reports whether m is in the caller's scope.
func (c *Caller) CanSee(m window.Metric) bool { return c.allowedMetrics.Match(m.Name()) }

// CheckWrite returns an error if the metric or node is outside the caller's scope.
func (c *Caller) CheckWrite(metric, node string) error {
	if !c.Scoped || c.CanSee(window.Metric(metric)) && c.allowedNodes.Match(node) {
		return nil
	}
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonLimited, "", ""), "the token %q may not write metric %.300q of node %.300q", c.Name, metric, node)
}

// MayReport reports whether the caller may report a loss for a metric and node. An empty one names nothing.
func (c *Caller) MayReport(metric, node string) bool {
	return (metric == "" || c.CanSee(window.Metric(metric))) && (node == "" || c.allowedNodes.Match(node))
}

// CheckBatches returns an error if the metric or node of any entry in req is outside the caller's
// scope.
func (c *Caller) CheckBatches(req *dmtv1.IngestRequest) error {
	if !c.Scoped {
		return nil
	}
	for _, b := range req.GetBatches() {
		for _, e := range b.GetEntries() {
			if err := c.CheckWrite(e.GetMetric(), e.GetNode()); err != nil {
				return err
			}
		}
	}
	return nil
}

// Recheck returns an error if the caller was admitted anonymously and the member has since received
// tokens, for example after a network partition.
func (c *Caller) Recheck() error {
	if c.clusterHasNoTokens != nil && !c.clusterHasNoTokens() {
		return errTokensNotSynced()
	}
	return nil
}
