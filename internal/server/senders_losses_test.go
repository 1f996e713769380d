package server_test

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/window"
)

// wantSenderRows compares the table of senders, in any order.
func wantSenderRows(t *testing.T, c *client.Client, want ...string) {
	t.Helper()
	senders, err := c.Senders(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, r := range senders.Outcomes {
		if r.Requests > 0 {
			r.Node = "request"
		}
		got = append(got, fmt.Sprintf("%s/%s %s %s %s %d %d continuing=%v", r.Name, r.Node, r.Outcome, r.Reason, r.Effect, r.Points, r.Values, r.Continuing))
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("Senders =\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func wantQueryWarnings(t *testing.T, c *client.Client, metric window.Metric, want ...string) {
	t.Helper()
	answer, err := c.Query(t.Context(), window.Query{Metric: metric})
	if err != nil || !slices.EqualFunc(answer.Warnings, want, strings.Contains) {
		t.Errorf("Query(%s) has the warnings %q, %v, want %q", metric, answer.Warnings, err, want)
	}
}

func TestSenders_ListsLossesOnNodes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		send := func(member int, seq uint64, losses ...*dmtv1.LossReport) {
			t.Helper()
			req := ingestRequest(batchOf(1, seq, entry(t, "lat", "a", 1), entry(t, "ratio", "a", 1), entry(t, "fine", "a", 1)))
			req.Losses = losses
			if _, err := dial(t, c.Addr(member)).tracker().Ingest(t.Context(), req); err != nil {
				t.Fatal(err)
			}
		}
		loss := func(metric, node, reason string) *dmtv1.LossReport {
			return &dmtv1.LossReport{Metric: metric, Node: node, Reason: reason, Points: 2, Values: 10}
		}
		probe := func() (samples []string) {
			_, page := dial(t, c.Addr(0)).get(probePath("n=sum(increase(lat_count[5m])) or vector(0)"))
			return slices.DeleteFunc(strings.Split(page, "\n"), func(line string) bool {
				return strings.HasPrefix(line, "#") || strings.HasPrefix(line, "dmt_probe_warnings") || strings.Contains(line, "_seconds")
			})
		}

		send(0, 1)
		wantSenderRows(t, c.Client())
		before := probe()

		for seq := range uint64(3) {
			for _, member := range []int{c.Follower(), 0, 1, 2} { // all but the first are retries
				send(member, 2+seq, loss(`lat{route="/"}`, "a", "memory"), loss("ratio", "a", api.ReasonNotFinite))
			}
			time.Sleep(time.Minute)
		}

		// The member that got the first attempt has not survived it.
		send(0, 1, loss("lat", "b", "memory"))

		unsure := loss("ratio", "c", api.ReasonClusterID)
		unsure.MayBeCounted = true
		send(0, 5, unsure, loss("", "c", "of a later release"))
		time.Sleep(10 * time.Second)

		wantSenderRows(t, c.Client(),
			"lat/a dropped memory loss 6 30 continuing=true",
			"lat/b dropped memory loss 0 0 continuing=false",
			"ratio/a dropped not_finite suspect 6 30 continuing=false",
			"ratio/c dropped cluster_id suspect 2 10 continuing=false",
			"/c dropped other loss 2 10 continuing=false")
		wantQueryWarnings(t, c.Client(), "lat", "lat lacks values: recent points have the outcome dropped (memory)")
		wantQueryWarnings(t, c.Client(), "ratio", "ratio may lack values", "ratio may lack values")
		wantQueryWarnings(t, c.Client(), "fine")

		if status, err := c.Client().Status(t.Context()); err != nil || !slices.Equal(status.ContinuingLoss, []string{"lat"}) {
			t.Errorf("Status = %+v, %v, want a continuing loss of lat only", status, err)
		}
		if after := probe(); !slices.Equal(before, after) {
			t.Errorf("probe = %q, want %q as before the losses", after, before)
		}
	})
}

// The rest of a full report has no name. Every member must warn once of the names that its sender may write, however many
// nodes report, unless the reason is one that generated names have.
func TestSenders_WarnsOfTheRestOfAFullReport(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		anonymous := newAuthClient(t, c.Addr(0), nil)
		adminToken := anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		admin := anonymous.withToken(adminToken)
		limited := admin.withToken(admin.createToken(t, &dmtv1.Token{Name: "edge", Role: "write", Metrics: []string{"lat*"}}))
		send := func(caller authClient, seq uint64, reason string, nodes int) {
			t.Helper()
			req := ingestRequest(batchOf(1, seq, entry(t, "lat", "a", 1)))
			for i := range nodes {
				req.Losses = append(req.Losses, &dmtv1.LossReport{Node: fmt.Sprint("n", i), Reason: reason, Points: 1, Values: 1})
			}
			if _, err := dmtv1connect.NewTrackerClient(&http.Client{Transport: caller}, "http://"+c.Addr(0)).Ingest(t.Context(), req); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Second)
		}
		want := func(wantWarnings ...string) {
			t.Helper()
			for member := range 3 {
				reader := connectTo(t, c.Addr(member), adminToken)
				wantQueryWarnings(t, reader, "lat", wantWarnings...)
				if got, err := reader.Senders(t.Context(), "fine"); err != nil || len(got.Outcomes) > 0 {
					t.Errorf("Senders(fine) = %+v, %v, want no rows", got, err)
				}
			}
		}

		for i, reason := range []string{api.ReasonBadMetric, api.ReasonBadLine, api.ReasonTooManySeries, api.ReasonNotFinite} {
			send(admin, uint64(i+1), reason, 1)
		}
		want()

		send(limited, 5, "memory", 5)
		want("lat may lack values")

		send(admin, 6, api.ReasonKernelDropped, 200) // displaces the rows of those five nodes
		want("lat may lack values")
	})
}

func TestSenders_ListsACorruptEntryOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		tracker := dial(t, c.Addr(c.Follower())).tracker()
		send := func(wantReason string, b *dmtv1.Batch) {
			t.Helper()
			if _, err := tracker.Ingest(t.Context(), ingestRequest(b)); rejectionOf(err).reason != wantReason {
				t.Fatalf("Ingest = %v, want the reason %q", err, wantReason)
			}
		}
		corrupt := func(node string) *dmtv1.Entry {
			e := entry(t, "lat", node, 1, 50, 900)
			body := append(e.Sketch[:len(e.Sketch)-crc32.Size], 0xff) // wrongly encoded, but not damaged later
			e.Sketch = binary.LittleEndian.AppendUint32(body, crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli)))
			return e
		}

		// Every release sends a rejected batch again without the entry that the error names.
		good := entry(t, "lat", "quiet", 1)
		for range 2 { // the first response is lost
			send(api.ReasonCorruptSketch, batchOf(1, 1, good, corrupt("a"), corrupt("b")))
		}
		send(api.ReasonCorruptSketch, batchOf(1, 2, good, corrupt("b")))
		send("", batchOf(1, 3, good))

		for range 3 {
			send(api.ReasonConflict, batchOf(1, 3))
			time.Sleep(time.Minute)
		}

		wantSenderRows(t, c.Client(),
			"lat/a rejected corrupt_sketch loss 1 3 continuing=false",
			"lat/b rejected corrupt_sketch loss 1 3 continuing=false",
			"/request rejected conflict suspect 0 0 continuing=false")
		wantQueryWarnings(t, c.Client(), "lat", "lat lacks values")
	})
}

func TestSenders_ListsLossesOnlyWithinTheToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		anonymous := newAuthClient(t, c.Addr(0), nil)
		admin := anonymous.withToken(anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		limited := admin.withToken(admin.createToken(t, &dmtv1.Token{Name: "edge", Role: "write", Metrics: []string{"lat*"}, Nodes: []string{"edge-*"}}))
		trackerOf := func(caller authClient) dmtv1connect.TrackerClient {
			return dmtv1connect.NewTrackerClient(&http.Client{Transport: caller}, "http://"+c.Addr(0))
		}

		req := ingestRequest(batchOf(1, 1))
		for _, names := range [][2]string{{"secret", "edge-1"}, {"secret", ""}, {"lat", "core-1"}, {"", "core-1"}} {
			req.Losses = append(req.Losses, &dmtv1.LossReport{Metric: names[0], Node: names[1], Reason: "memory", Values: 1})
		}
		req.Losses = append(req.Losses, slices.Repeat([]*dmtv1.LossReport{{Metric: "lat", Node: "edge-1", Reason: "memory", Values: 1}}, 3000)...)
		if _, err := trackerOf(limited).Ingest(t.Context(), req); err != nil {
			t.Fatal(err)
		}

		res, err := trackerOf(admin).Senders(t.Context(), &dmtv1.SendersRequest{})
		rows := res.GetOutcomes()
		if err != nil || len(rows) != 1 || rows[0].GetName() != "lat" || rows[0].GetNode() != "edge-1" || rows[0].GetValues() != api.MaxLossReports-4 {
			t.Errorf("Senders = %v, %v, want only lat of edge-1, from the first %d reports", rows, err, api.MaxLossReports)
		}
	})
}

func TestSenders_FindsANameAsItsSenderSpellsIt(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		req := ingestRequest(batchOf(1, 1, entry(t, "lat", "a", 1)))
		for _, name := range []string{"page_load", "page_load_count"} {
			req.Losses = append(req.Losses, &dmtv1.LossReport{Metric: name, Node: "a", Reason: "memory", Points: 1, Values: 1})
		}
		if _, err := dial(t, c.Addr(0)).tracker().Ingest(t.Context(), req); err != nil {
			t.Fatal(err)
		}

		for typed, want := range map[string]string{
			"page.load": "page_load", `page-load{a="b"}`: "page_load", "page_load_bucket": "page_load", "page.load.count": "page_load_count",
		} {
			got, err := c.Client().Senders(t.Context(), typed)
			if err != nil || len(got.Outcomes) != 1 || got.Outcomes[0].Name != want {
				t.Errorf("Senders(%s) = %+v, %v, want the row of %s", typed, got, err, want)
			}
		}
	})
}
