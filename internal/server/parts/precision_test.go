package parts

import (
	"testing"
	"testing/synctest"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestPrepare_ChecksThePrecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openService(t, "n")
		begun, err := s.Begin(t.Context(), new(dmtv1.BeginRequest))
		if err != nil {
			t.Fatal(err)
		}

		for precision, isValid := range map[uint32]bool{
			sketch.MinPrecision - 1: false,
			sketch.MinPrecision:     true,
			sketch.MaxPrecision:     true,
			sketch.MaxPrecision + 1: false,
		} {
			req := &dmtv1.ReadRequest{ClusterId: begun.GetClusterId(), Grid: begun.GetRetained(), Precision: precision}
			if err := s.prepare(t.Context(), req); (err == nil) != isValid {
				t.Errorf("prepare with precision %d = %v, want success: %v", precision, err, isValid)
			}
		}
	})
}
