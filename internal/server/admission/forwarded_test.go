package admission

import (
	"bytes"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

func TestAdmitCompressed_ChargesTheDecompressedSize(t *testing.T) {
	content := make([]byte, 1<<20)
	for _, c := range []struct {
		compression   string
		payload, want []byte
	}{
		{"gzip", gzipped(content), content},
		{"gzip", append(gzipped(content), gzipped(nil)...), content}, // declares the size 0
		{"snappy", snappy.Encode(nil, content), snappy.Encode(nil, content)},
	} {
		controller := New(0)
		post(t, controller, memberRoute, bytes.NewReader(c.payload), func(r *http.Request) {
			got, err := AdmitCompressed(r.Context(), c.compression, c.payload)
			if err != nil || !bytes.Equal(got, c.want) {
				t.Errorf("AdmitCompressed(%s) = %d bytes, %v, want %d", c.compression, len(got), err, len(c.want))
			}
			if used := controller.largeWriteMemory.loadUsedBytes(); used < messageCopies*int64(len(content)) {
				t.Errorf("%s: %d bytes are charged for a content of %d, want %d times as many", c.compression, used, len(content), messageCopies)
			}
		})
		wantIdle(t, controller)
	}
}

func TestAdmitCompressed_RespectsFullBudgets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		payload := snappy.Encode(nil, make([]byte, 1<<20))
		for name, fill := range map[string]func(*Controller){
			"bodies": func(c *Controller) { c.bufferedBytes.Add(2 * bufferBudget) },
			"writes": func(c *Controller) { c.largeWriteMemory.usedBytes += largeWriteBudget },
		} {
			controller := New(0)
			post(t, controller, memberRoute, zeros(1), func(r *http.Request) {
				fill(controller)
				_, err := AdmitCompressed(r.Context(), "snappy", payload)
				if d, _ := api.FromError(err); d.GetReason() != api.ReasonOverload {
					t.Errorf("AdmitCompressed with no room for %s = %v, want overload", name, err)
				}
			})
		}
	})
}

func TestReceivedBody_StaysCharged(t *testing.T) {
	controller, body := New(0), gzipped(make([]byte, 1<<20))
	post(t, controller, writeRoute, bytes.NewReader(body), func(r *http.Request) {
		ShrinkToDecoded(r.Context(), 0, 0)
		got, used := ReceivedBody(r.Context()).Gzip, controller.largeWriteMemory.loadUsedBytes()
		if !bytes.Equal(got, body) || used != int64(len(body)) {
			t.Errorf("ReceivedBody has %d bytes, and %d are charged, want %d", len(got), used, len(body))
		}
	}, plainGzip...)
	wantIdle(t, controller)
}
