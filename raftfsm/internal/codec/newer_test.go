package codec

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Offline tools decode entries without applying them, so they rely on the decoder for this check.
func TestDecode_RejectsANewerClusterFormat(t *testing.T) {
	latest := storage.LatestClusterFormat()
	for name, encode := range map[string]func(storage.ClusterFormat) []byte{
		"EncodeFormat": func(f storage.ClusterFormat) []byte { return EncodeFormat(0, f) },
		"EncodeInit": func(f storage.ClusterFormat) []byte {
			return EncodeInit(0, storage.Cluster{ID: "c", Precision: 7, Tiers: window.ForeverTiers(), Format: f})
		},
	} {
		if _, err := Decode(encode(latest)); err != nil {
			t.Errorf("Decode(%s of format %d) = %v, want nil", name, latest, err)
		}

		const want = "a newer program wrote it"
		if _, err := Decode(encode(latest + 1)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Decode(%s of format %d) = %v, want an error with %q", name, latest+1, err, want)
		}
	}
}
