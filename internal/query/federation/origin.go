package federation

// Origin returns the last 16 of the 32 hex digits of a cluster ID. All restored copies of a cluster keep them,
// so that a gateway can refuse to count the same values twice.
func Origin(clusterID string) string { return clusterID[max(0, len(clusterID)-16):] }
