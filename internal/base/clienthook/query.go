package clienthook

import "context"

type (
	presenceOnlyKey    struct{}
	missingClustersKey struct{}
)

// WithPresenceOnly returns a context in which Client.Query only asks which steps have values. A result with a
// Count of 0 then stands for a run of such steps; see presence_only in tracker.proto.
func WithPresenceOnly(ctx context.Context) context.Context {
	return context.WithValue(ctx, presenceOnlyKey{}, true)
}

// IsPresenceOnly reports whether ctx comes from WithPresenceOnly.
func IsPresenceOnly(ctx context.Context) bool { return ctx.Value(presenceOnlyKey{}) != nil }

// WithMissingClusters returns a context in which Client.Query tells a gateway not to wait for some clusters.
func WithMissingClusters(ctx context.Context, names []string) context.Context {
	return context.WithValue(ctx, missingClustersKey{}, names)
}

// MissingClusters returns the names of WithMissingClusters, or nil.
func MissingClusters(ctx context.Context) []string {
	names, _ := ctx.Value(missingClustersKey{}).([]string)
	return names
}
