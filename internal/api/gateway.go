package api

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
	ClusterNotContacted = "not_contacted"
)
