package api

import "connectrpc.com/connect"

// ClusterLabel is the label by which queries of a gateway select and group its clusters.
const ClusterLabel = "dmt_cluster"

// These are the values of StatusRequest.clusters.
const (
	ContactAll    = "all"
	ContactWrites = "writes"
	ContactNone   = "none"
)

// These are the values of ClusterStatus.state.
const (
	ClusterOK           = "ok"
	ClusterUnavailable  = "unavailable"
	ClusterOutdated     = "outdated"
	ClusterDenied       = "denied"
	ClusterDuplicate    = "duplicate"
	ClusterIncompatible = "incompatible"
)

// NoWritesError returns the error of a gateway without a cluster for writes. A sender in the background needs a
// retryable code, because it would discard its values after a rejection.
func NoWritesError(code connect.Code) *connect.Error {
	return Error(code, Detail(ReasonGateway, "", ""), "this gateway accepts no writes: send them to a cluster, or start the gateway with --write-to")
}
