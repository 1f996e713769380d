package cli

import (
	"encoding/json"
	"strconv"
)

// Counts maps a reason or kind to a count. The counts are strings in JSON, as in all JSON output.
type Counts map[string]uint64

// MarshalJSON writes the numbers as strings.
func (c Counts) MarshalJSON() ([]byte, error) {
	texts := make(map[string]string, len(c))
	for name, n := range c {
		texts[name] = strconv.FormatUint(n, 10)
	}
	return json.Marshal(texts)
}

// Total returns the sum of all counts.
func (c Counts) Total() uint64 {
	var sum uint64
	for _, n := range c {
		sum += n
	}
	return sum
}
