package server

import (
	"context"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/window"
)

// caller is who asks.
type caller struct {
	name           string // of the token or the certificate, for logs
	role           string
	open           func() bool // who may do everything as this member knows of no tokens: whether that is still so
	limited        bool        // to some metrics or nodes
	metrics, nodes window.NodeMatcher
}

// everybody is who asks while there are no tokens.
var everybody = &caller{role: tokens.RoleAdmin}

// callerKey is the context's key of the *caller.
type callerKey struct{}

// callerOf returns who asks. What the server asks itself is asked by everybody.
func callerOf(ctx context.Context) *caller {
	if c, ok := ctx.Value(callerKey{}).(*caller); ok {
		return c
	}
	return everybody
}

// grants says which roles have a right. An admin has all but those of members.
var grants = map[route.Permission][]string{
	route.AnyRole:     {tokens.RoleRead, tokens.RoleWrite, tokens.RoleMetrics},
	route.Read:        {tokens.RoleRead},
	route.Write:       {tokens.RoleWrite},
	route.ReadOrWrite: {tokens.RoleRead, tokens.RoleWrite},
	route.Monitor:     {tokens.RoleMetrics},
}

// may refuses what takes another role.
func (c *caller) may(need route.Permission) error {
	if c.role == tokens.RoleAdmin || slices.Contains(grants[need], c.role) {
		return nil
	}
	want := append(slices.Clone(grants[need]), tokens.RoleAdmin)
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonRole, "", strings.Join(want, ", ")),
		"the token %q has the role %s, this takes %s", c.name, c.role, strings.Join(want, " or "))
}

func (c *caller) sees(m window.Metric) bool { return c.metrics.Match(m.Name()) }

// mayWrite refuses values for metrics and nodes that the caller's token is not for.
func (c *caller) mayWrite(metric, node string) error {
	if !c.limited || c.sees(window.Metric(metric)) && c.nodes.Match(node) {
		return nil
	}
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonLimited, "", ""), "the token %q is not for metric %.300q of node %.300q", c.name, metric, node)
}

func (c *caller) mayIngest(req *dmtv1.IngestRequest) error {
	if !c.limited {
		return nil
	}
	for _, b := range req.GetBatches() {
		for _, e := range b.GetEntries() {
			if err := c.mayWrite(e.GetMetric(), e.GetNode()); err != nil {
				return err
			}
		}
	}
	return nil
}

// mayStill refuses an answer to who was let in without a token by a member that was cut off,
// and has learned of the tokens since.
func (c *caller) mayStill() error {
	if c.open != nil && !c.open() {
		return errUninformed()
	}
	return nil
}
