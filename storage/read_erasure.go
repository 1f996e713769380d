package storage

// KeptNames counts, by cause, the names that a delete has selected but that cannot be erased.
type KeptNames struct {
	// LabelSetsWithValues still have values, which may have expired: the delete was limited to a window or to some
	// nodes, or values have arrived since.
	LabelSetsWithValues int
	// NodesWithValues are named by a delete, but have values or reports elsewhere, which may have expired.
	NodesWithValues int
	// Quarantined label sets and nodes have no values, but an active quarantine names them. It must be released.
	Quarantined int
	// Written label sets and nodes received a value or report during the sweep. Their sender must be stopped.
	Written int
}
