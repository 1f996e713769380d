package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// testSink returns a sink whose client has no reachable cluster.
func testSink(t *testing.T, maxSeries int) (*lineIngester, *client.Client) {
	t.Helper()
	c, err := client.New([]string{"127.0.0.1:1"}, client.Options{FlushEvery: time.Hour, MaxMetrics: maxSeries, HTTPClient: unreachableCluster{}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		if err := c.Close(ctx); err != nil {
			t.Logf("close: %v", err) // expected, because the values cannot be sent
		}
	})
	return newLineIngester(c, c.Recorder("n", client.RecorderOptions{}), maxSeries, slog.New(slog.DiscardHandler)), c
}

func TestSink_CountsByWeightReasonAndKind(t *testing.T) {
	k, c := testSink(t, 100)
	k.addPacket("udp", "a:1|ms\nb:1:2:3|d|@0.1\r\n\na:x|ms\na:1|c\na:1|c\nu:1|g\n_e{1,1}:a|b\n", false)
	for range 10 {
		k.addPacket("udp", "a:7|h|@0.3", false)
	}
	if got := c.Stats().Values; got != 1+30+33 {
		t.Errorf("%d values counted, want 1 + 3x10 + 10/0.3", got)
	}
	if k.packetCount != 11 || k.lineCount != 17 {
		t.Errorf("%d packets with %d lines, want 11 with 17", k.packetCount, k.lineCount)
	}
	if got := fmt.Sprint(k.intake.Rejected, k.intake.Ignored); got != "map[bad_value:1] map[counter:2 event:1 gauge:1]" {
		t.Errorf("bad and ignored lines: %s", got)
	}
}

func TestSink_BoundsLines(t *testing.T) {
	k, c := testSink(t, 10)
	long := "a:1" + strings.Repeat(":1", maxLine/2) + "|d"
	k.addPacket("udp", "a:1|ms\n"+long+"\na:1|ms", false)
	k.addPacket("unix", "a:1|ms\na:1|m", true) // truncated, so the last line is incomplete
	if k.intake.Rejected["too_long"] != 2 || c.Stats().Values != 3 || len(k.intake.Ignored) != 0 {
		t.Errorf("%v refused, %d values, %v ignored", k.intake.Rejected, c.Stats().Values, k.intake.Ignored)
	}
	if err := k.readLines(strings.NewReader("a 1\na "+strings.Repeat("1", 3*maxLine)+"\na 2\r\n\na 3"), ""); err != nil {
		t.Fatal(err)
	}
	if k.intake.Rejected["too_long"] != 3 || c.Stats().Values != 6 {
		t.Errorf("%v refused, %d values", k.intake.Rejected, c.Stats().Values)
	}
}

func TestSink_WarnsOnceOfNamesThatCollide(t *testing.T) {
	// Lines without a colon are treated as stdin lines.
	f := func(want string, lines ...string) {
		t.Helper()
		var log strings.Builder
		k := &lineIngester{intake: newIntake(new(discardTargets), 10, slog.New(slog.NewTextHandler(&log, nil)))}
		for _, line := range append(lines, lines...) {
			if strings.Contains(line, ":") {
				k.addPacket("udp", line, false)
			} else if err := k.addPlainLine(line, ""); err != nil {
				t.Fatal(err)
			}
		}
		if got := log.String(); !strings.Contains(got, want) || strings.Count(got, "\n") != min(len(want), 1) {
			t.Errorf("%q: log = %q, want only %q", lines, got, want)
		}
	}
	f("metric=a_b first=a.b second=a-b", "a.b:1|ms", "a-b:1|ms", "a_b:1|ms")
	f("metric=a_b first=a_b second=a.b", "a_b 1", "a.b:1|ms")
	f("first=é.a second=é-a", "é.a:1|ms", "é-a:1|ms")
	f("first=1a second=_1a", "1a:1|ms", "_1a:1|ms")
	f("first=é second=_ue9_", "é:1|ms", "_ue9_:1|ms")
	f(`second="m{k-1=`, "m:1|ms|#k.1:v", "m:1|ms|#k-1:v")
	f(`second="m{k=\"a,b\"}"`, "m:1|ms|#k:a,k:b", "m;k=a,b:1|ms")
	f("", "shop.支付:1|ms", "shop.登录:1|ms", "m:1|ms|#区:a", "m:1|ms|#市:a")
	f("", "a.b:1|ms|#x:1,y:2", "a.b:1|d|#y:2,x:1,x:1,dd.internal.entity_id:7", "a.b,x=1,y=2:1|ms")
	f("", `m{y="2",x="\"1"} 1`, `m:1|ms|#x:"1,y:2`)
}

func TestSink_KeepsStdinApartFromTags(t *testing.T) {
	var opened discardTargets
	k := &lineIngester{intake: newIntake(&opened, 10, slog.New(slog.DiscardHandler))}
	k.addPacket("udp", "a:1|ms|#plain", false)
	if err := k.addPlainLine("a 1", ""); err != nil || len(opened) != 2 {
		t.Errorf("metrics = %q, %v, want a with and without the label", opened, err)
	}
}

type lossRecorder struct {
	clienthook.Client
	losses []string
}

func (r *lossRecorder) ReportLoss(_ any, metric, reason string, values uint64) {
	r.losses = append(r.losses, fmt.Sprint(metric, " ", reason, " ", values))
}

func TestSink_ReportsEachRejectedLine(t *testing.T) {
	f := func(ingest func(*lineIngester, string), line, want string) {
		t.Helper()
		k, _ := testSink(t, 1)
		r := new(lossRecorder)
		k.client = r
		k.addPacket("udp", "a:1|ms", false)

		ingest(k, line)
		if got := strings.Join(r.losses, ", "); got != want {
			t.Errorf("%.40q is reported as %q, want %q", line, got, want)
		}
	}
	statsd := func(k *lineIngester, line string) { k.addPacket("udp", line, false) }
	truncated := func(k *lineIngester, line string) { k.addPacket("unix", line, true) }
	stdin := func(metric string) func(*lineIngester, string) {
		return func(k *lineIngester, line string) {
			if err := k.readLines(strings.NewReader(line), metric); err != nil {
				t.Fatal(err)
			}
		}
	}

	f(statsd, "a:1|ms\nb:1|c\n", "")
	f(statsd, "b.c:1:2|d|@0.1|#env:prod", `b_c{env="prod"} too_many_series 20`)
	f(statsd, "b:1|c:1|ms", "b too_many_series 1")
	f(statsd, "b.c,env=prod:1,5|ms", "b_c bad_line 1")
	for _, rest := range []string{"1", "1|millis", "1|ms|@7", "1|ms|?", "1|ms|T1", "1|ms|#:", strings.Repeat("1:", maxLine)} {
		f(statsd, "b.c:"+rest, "b_c bad_line 1")
	}
	for _, line := range []string{"b", ":1|ms", "b\xff:1|ms", "_e{1,1}:" + strings.Repeat("x", maxLine)} {
		f(statsd, line, " bad_line 1")
	}
	f(truncated, "a:1|m", "a bad_line 1")

	f(stdin(""), "a 1\n\n", "")
	f(stdin(""), `b{y="1",x="a b"} 1`, `b{x="a b",y="1"} too_many_series 1`)
	f(stdin(""), "b one", "b bad_line 1")
	f(stdin(""), "b 1 ms", "b bad_line 1")
	f(stdin(""), "b{x=} 1", "b bad_line 1")
	f(stdin(""), "b "+strings.Repeat("1", 2*maxLine), "b bad_line 1")
	f(stdin(""), "b.c 1", " bad_line 1")
	f(stdin(""), "b", " bad_line 1")
	f(stdin("b"), "1 ms", "b bad_line 1")
}

func TestSink_LeavesTheClientsLossesToTheClient(t *testing.T) {
	k, c := testSink(t, 1)
	r := new(lossRecorder)
	k.client = r
	k.recorder.AddIntN("a", 1, sketch.MaxCount)

	k.addPacket("udp", "a:1.5|ms", false)
	if n := c.Stats().Refused[client.ReasonRange]; n != 1 || len(r.losses) > 0 {
		t.Errorf("the client has rejected %d values, and the agent reports %q, want 1 and nothing", n, r.losses)
	}
}

func TestSink_LimitsTheNamesOfInvalidLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := new(lossRecorder)
		k := &lineIngester{client: r, intake: newIntake(new(discardTargets), 10, slog.New(slog.DiscardHandler))}
		for i := range maxBadLineNames {
			k.addPacket("udp", fmt.Sprintf("m%d:x|ms", i), false)
		}

		k.addPacket("udp", "m0:x|ms\nnew:x|ms", false)
		time.Sleep(badLineNamePeriod)
		k.addPacket("udp", "new:x|ms", false)
		if got, want := strings.Join(r.losses[maxBadLineNames:], ","), "m0 bad_line 1, bad_line 1,new bad_line 1"; got != want {
			t.Errorf("reported %q, want %q", got, want)
		}
	})
}

// unreachableCluster fails every request without using the network.
type unreachableCluster struct{}

func (unreachableCluster) Do(*http.Request) (*http.Response, error) { return nil, net.ErrClosed }

func TestSink_LimitCountsOnlyMetricsInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxSeries, versions = 10, 20
		k, c := testSink(t, maxSeries)
		for version := range versions {
			for route := range maxSeries / 2 {
				k.addPacket("udp", fmt.Sprintf("a:1|ms|#route:%d,version:%d", route, version), false)
				if err := k.addPlainLine(fmt.Sprintf(`b{route="%d",version="%d"} 1`, route, version), ""); err != nil {
					t.Fatalf("version %d: %v", version, err)
				}
			}
			k.addPacket("udp", "excess:1|ms", false)
			time.Sleep(61 * time.Second)
		}

		if values, rejected := c.Stats().Values, k.intake.Rejected["too_many_series"]; values != versions*maxSeries || rejected != versions {
			t.Errorf("%d values and %d rejected lines, want %d and %d", values, rejected, versions*maxSeries, versions)
		}
	})
}
