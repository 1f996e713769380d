package api

// Limits of one request. They bound the memory and time that a member spends before it has
// validated the request.
const (
	// MaxRequestBytes limits the decompressed size of a request. It fits 30 sketches of the maximum
	// size, or 10,000 typical sketches of 800 bytes.
	MaxRequestBytes = 8 << 20

	// MaxResponseBytes limits the size of a response that a client reads. A query for 10 quantiles
	// of each of 10,000 nodes takes about 16 MiB as JSON.
	MaxResponseBytes = 64 << 20

	// MaxBatchesPerRequest equals the maximum number of unacknowledged batches of a producer.
	MaxBatchesPerRequest = 64

	// MaxSalvagedStreams limits the streams in one HandInStreams request, so that their
	// checkpoints, at most 64 KiB each, fit into MaxResponseBytes.
	MaxSalvagedStreams = 512

	// MaxBatchEntries limits the entries of a batch. A larger batch would block the log for longer
	// than the election timeout.
	MaxBatchEntries = 10_000

	// MaxValues bounds the numbers of one AddValues request, integers and
	// floats together.
	MaxValues = 100_000

	// MaxRequestIDBytes bounds AddValuesRequest.request_id.
	MaxRequestIDBytes = 256

	// MaxRefusalsExplained is the number of rejected entries per batch that get an error message in
	// the response. All rejected entries are listed with their machine-readable reason.
	MaxRefusalsExplained = 100

	// ProducerBytes is the length of Batch.producer.
	ProducerBytes = 16

	// maxElements limits the total number of list elements in a request. Decoding a request
	// therefore allocates at most about 16 MiB more than its encoded size. The limit exceeds both
	// MaxValues and the number of real sketches that fit into MaxRequestBytes.
	maxElements = 131_072

	// MaxElements is the most list and map elements that one decoded request can contain.
	MaxElements = maxElements

	// maxErrorTextBytes bounds the text of an error, which gRPC sends in a
	// header.
	maxErrorTextBytes = 1024

	// maxJSONDepth bounds nesting in JSON. The deepest message of the API has 4
	// levels.
	maxJSONDepth = 16
)

// Reasons for rejecting a new producer or request ID at the cluster's limit. Both are temporary.
const (
	ReasonMaxProducers = "max_producers"
	ReasonMaxRequests  = "max_requests"
)
