package snapshots

import (
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

func TestStore_LogsProgressUntilTheSnapshotIsInstalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		leader, follower := newStore(t, 5), newStore(t, 1)
		leader.hooks.Log = slog.New(slog.NewTextHandler(&out, nil))
		follower.hooks.Log = leader.hooks.Log
		const slowStep = progress.LogInterval + time.Second

		meta, sent, err := leader.Open(StateFileID)
		must(t, err)
		sink, err := follower.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
		must(t, err)
		_, err = io.CopyN(sink, sent, 100)
		must(t, err)
		time.Sleep(slowStep)
		_, err = io.Copy(sink, sent)
		must(t, err, sent.Close(), sink.Close())

		_, received, err := follower.Open(sink.ID())
		must(t, err, Restore(received, func(string, uint64, uint64) error {
			time.Sleep(slowStep)
			return nil
		}))
		time.Sleep(time.Hour)

		for _, want := range []string{
			fmt.Sprintf(`"sending a snapshot" index=5 bytes=100 size=%d `, meta.Size),
			`"receiving a snapshot" index=5 bytes=100 `,
			`"installing a snapshot" index=5 `,
		} {
			if got := out.String(); !strings.Contains(got, want) || strings.Count(got, "\n") != 3 {
				t.Errorf("log is\n%swant three lines, one with %s", got, want)
			}
		}
	})
}
