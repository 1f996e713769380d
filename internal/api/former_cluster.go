package api

// A gateway forwards a batch to the cluster that receives its writes. These two signals let a client finish its
// batches exactly once if that cluster changes.
const (
	// InDoubtHeader marks an ingest request whose sequence number the cluster that it names may have already. No other
	// cluster can decide that, so a gateway forwards the request there if its batch is empty. While it cannot, it fails
	// with ReasonClusterID.
	InDoubtHeader = "Dmt-In-Doubt"

	// FieldConnection is the field of an error with ReasonClusterUnavailable if no member has received the write.
	FieldConnection = "connection"
)
