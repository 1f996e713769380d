package federation

// SenderKind is the kind of sender of a series.
type SenderKind uint8

// These are the values of SenderKind.
const (
	SenderUnknown SenderKind = iota
	SenderImport             // OTLP or remote write
	SenderClient             // one of dmt's own, which send values at any time
)

// Arrivals describes when some series report, at the present.
type Arrivals struct {
	// Until is the start of the first bucket in which a point is outstanding. It is window.MinTime if a
	// series is unpredictable, and window.MaxTime if none is live.
	Until int64
}

// Merge adds the series of another summary.
func (s *Arrivals) Merge(other Arrivals) { s.Until = min(s.Until, other.Until) }
