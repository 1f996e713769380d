package agent

import (
	"io"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func TestFinish_AdvisesANewClusterOnlyIfNoneHasResponded(t *testing.T) {
	for batches, want := range []bool{true, false} {
		var out strings.Builder
		streams := cli.Streams{Out: io.Discard, Err: io.Discard}
		k := &lineIngester{intake: newIntake(new(discardTargets), 10, cli.Discard)}
		cli.ReportError(&out, nil, new(options).finish(streams, k, nil, client.Stats{Batches: uint64(batches)}, client.ErrUnavailable))

		if got := strings.Contains(out.String(), "dmt local"); got != want {
			t.Errorf("after %d batches, the error is %q; want the advice: %v", batches, out.String(), want)
		}
	}
}
