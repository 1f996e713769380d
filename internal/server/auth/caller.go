package auth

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

// Caller is who asks.
type Caller struct {
	Name           string // of the token or the certificate, for logs
	role           string
	stillOpen      func() bool // who may do everything as this member knows of no tokens: whether that is still so
	Scoped         bool        // to some metrics or nodes
	metrics, nodes window.NodeMatcher
}

// internalCaller is who asks while there are no tokens.
var internalCaller = &Caller{role: tokens.RoleAdmin}

// callerKey is the context's key of the *caller.
type callerKey struct{}

// CallerOf returns who asks. What the server asks itself is asked by everybody.
func CallerOf(ctx context.Context) *Caller {
	if c, ok := ctx.Value(callerKey{}).(*Caller); ok {
		return c
	}
	return internalCaller
}

// grants says which roles have a right. An admin has all but those of members.
var grants = map[route.Permission][]string{
	route.AnyRole:     {tokens.RoleRead, tokens.RoleWrite, tokens.RoleMetrics},
	route.Read:        {tokens.RoleRead},
	route.Write:       {tokens.RoleWrite},
	route.ReadOrWrite: {tokens.RoleRead, tokens.RoleWrite},
	route.Monitor:     {tokens.RoleMetrics},
}

// Require refuses what takes another role.
func (c *Caller) Require(permission route.Permission) error {
	if c.role == tokens.RoleAdmin || slices.Contains(grants[permission], c.role) {
		return nil
	}
	want := append(slices.Clone(grants[permission]), tokens.RoleAdmin)
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonRole, "", strings.Join(want, ", ")),
		"the token %q has the role %s, this takes %s", c.Name, c.role, strings.Join(want, " or "))
}

func (c *Caller) CanSee(m window.Metric) bool { return c.metrics.Match(m.Name()) }

// CheckWrite refuses values for metrics and nodes that the caller's token is not for.
func (c *Caller) CheckWrite(metric, node string) error {
	if !c.Scoped || c.CanSee(window.Metric(metric)) && c.nodes.Match(node) {
		return nil
	}
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonLimited, "", ""), "the token %q is not for metric %.300q of node %.300q", c.Name, metric, node)
}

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

// Recheck refuses an answer to who was let in without a token by a member that was cut off,
// and has learned of the tokens since.
func (c *Caller) Recheck() error {
	if c.stillOpen != nil && !c.stillOpen() {
		return errTokensNotSynced()
	}
	return nil
}
