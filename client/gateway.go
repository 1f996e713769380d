package client

import (
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Values of ClusterStatus.State.
const (
	ClusterOK           = api.ClusterOK
	ClusterUnavailable  = api.ClusterUnavailable  // it does not respond, or has no leader
	ClusterOutdated     = api.ClusterOutdated     // its release cannot serve a gateway
	ClusterDenied       = api.ClusterDenied       // it rejects the caller's token
	ClusterDuplicate    = api.ClusterDuplicate    // another entry is the same cluster or a restored copy
	ClusterIncompatible = api.ClusterIncompatible // its results cannot be merged with those of the others
)

// ClusterStatus is the state of one cluster as seen by a gateway.
type ClusterStatus struct {
	Name      string   `json:"name"` // value of the label dmt_cluster
	Addresses []string `json:"addresses"`
	Writes    bool     `json:"writes"`           // the cluster receives the gateway's writes
	State     string   `json:"state"`            // one of the Cluster constants
	Error     string   `json:"error,omitempty"`  // explains a state other than ClusterOK
	Status    *Status  `json:"status,omitempty"` // nil if no member responded
}

// SharedSeries lists the series that were recently live in several clusters of a gateway. Their
// values may be counted twice.
type SharedSeries struct {
	Series    []SeriesClusters // the first 1,000, sorted by metric and node
	Truncated bool             // there are further series
	Since     time.Time        // start of the time in which the series were live
}

// SeriesClusters names a series and the clusters in which it is live.
type SeriesClusters struct {
	Metric   window.Metric
	Node     string
	Clusters []string
}

// SharedSeries asks a gateway for the series that are live in several of its clusters. A member
// returns an empty list. The result is never partial.
func (c *Client) SharedSeries(ctx context.Context) (*SharedSeries, error) {
	r, err := callUnary(ctx, c, (*member).SharedSeries, &dmtv1.SharedSeriesRequest{})
	if err != nil {
		return nil, err
	}
	shared := &SharedSeries{Truncated: r.GetTruncated(), Since: api.TimeOrZero(r.GetSince())}
	for _, s := range r.GetSeries() {
		shared.Series = append(shared.Series, SeriesClusters{window.Metric(s.GetMetric()), s.GetNode(), s.GetClusters()})
	}
	return shared, nil
}

// allowPartial returns the value for the field partial of a request.
func (c *Client) allowPartial() *bool {
	if c.options.OnPartial == nil {
		return nil
	}
	return new(true)
}

// reportPartial calls Options.OnPartial if response names missing clusters.
func (c *Client) reportPartial(response any) {
	r, ok := response.(interface{ GetMissingClusters() *structpb.ListValue })
	if ok && c.options.OnPartial != nil && len(r.GetMissingClusters().GetValues()) > 0 {
		c.options.OnPartial(api.StringsFromProto(r.GetMissingClusters()))
	}
}

// writeClusterError returns an error if r is the status of a gateway that has no cluster for its writes, or
// cannot reach it.
func writeClusterError(r *dmtv1.StatusResponse) error {
	clusters := r.GetGateway().GetClusters()
	switch i := slices.IndexFunc(clusters, (*dmtv1.ClusterStatus).GetWrites); {
	case i < 0 && r.GetGateway() != nil:
		return api.NoWritesError(connect.CodeFailedPrecondition)
	case i >= 0 && r.GetClusterId() == "":
		return api.Error(connect.CodeUnavailable, api.Detail(api.ReasonClusterUnavailable, "", clusters[i].GetName()), "%s", clusters[i].GetError())
	}
	return nil
}
