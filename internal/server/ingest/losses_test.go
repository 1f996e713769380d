package ingest

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/client"
)

// A member does not import the client, so it repeats these names.
func TestRemedyByNodeLoss_KnowsTheReasonsOfTheClient(t *testing.T) {
	for _, reason := range []string{client.ReasonMemory, client.ReasonClosed, client.ReasonAge, client.ReasonDamaged} {
		if remedyByNodeLoss[reason] == "" {
			t.Errorf("the reason %q has no remedy, so it would be listed as \"other\"", reason)
		}
	}
}
