// Package client is how every process of a fleet takes part: it counts values
// into sketches in its own memory, ships each sketch once, and asks the cluster
// for medians and quantiles over any window of time.
//
// # Measuring
//
//	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
//	defer stop() // without it a signal ends the program before what is deferred
//	c, err := client.New([]string{"a:7171", "b:7171", "c:7171"}, client.Options{})
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer func() {
//		// Not the context of the program, which the signal has ended.
//		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
//		defer cancel()
//		if err := c.Close(ctx); err != nil {
//			log.Print(err)
//		}
//	}()
//	rec := c.Recorder("web-17", client.RecorderOptions{})
//	latency := rec.Metric("latency_us") // hot loops hold the handle
//	latency.AddInt(1830)
//	<-ctx.Done() // a server waits here until its Shutdown has returned
//
// A value costs less than ten nanoseconds and never waits for the network. Every ten
// seconds of wall clock the client closes a bucket of time, and ships what each
// (metric, node) counted in it as one sketch of a few hundred bytes, however
// many values that were.
//
// # Asking
//
//	ans, err := c.Query(ctx, window.Query{Metric: "latency_us", Span: window.Last(time.Hour)})
//	m, ok := ans.Median()
//	fmt.Println(m.Value, m.Lower, m.Upper)
//
// The true median of Answer.Span lies between Lower and Upper, always. That span may be
// wider than the one asked for, as old values are kept in wider buckets; window.Strict
// refuses instead. The same query can count the
// values in ranges, ask for sums, means and trimmed means, and for a histogram:
// Counts, Stats, Edges and Bins of window.Query. QueryStream loops over the answers
// of thousands of nodes while the cluster works on them. MedianTracker is the short
// way for one number: AddValue and EstimateMedian.
//
// # Measuring a fleet
//
// One Client for a process, made at its start; one Recorder for each node that
// the process speaks for; one Handle for each thing measured. A node is
// whatever answers should be told apart by: a host, a container, a device. A
// gateway holds a Recorder for each of thousands, or a MedianTracker, which finds
// the node by its name.
//
// Which way to count:
//
//	MedianTracker.AddValue  21 ns   by node name, from any goroutine; 65 with 1000 names in turn,
//	                                whose counts no cache holds, 420 to 570 with 100,000
//	Handle.AddInt            7 ns   from any goroutine; two share one at 10 ns of wall time, and
//	                                with one for each take 3.6 ns: it scales with cores
//	Local.AddInt             4 ns   one for each goroutine, which closes it; holds values back
//	Handle.AddInts         2.6 ns   a value of a slice
//	Handle.AddIntAt         20 ns   with its time, where a bucket gets thousands of values; with
//	                                1000 a bucket 40 to 60, most of which is to encode the buckets
//
// Labels tell series of one metric apart. window.NewMetric makes a metric of label
// values that come from outside, whatever text they are:
//
//	m, err := window.NewMetric("latency_us", window.Label{Name: "route", Value: route})
//	rec.AddInt(string(m), 1830)
//
// A question about "latency_us{*}" has all of them, one about "latency_us" only
// what was counted without labels. Every value of a label makes a series, in the
// memory of this process and of the cluster: beyond Options.MaxMetrics they share
// one for each name, labelled overflow="true".
//
// A Handle counts integers from 1 to 2^40 without a lock once a bucket holds
// some thousands of them; others, and Add, cost 13 ns. In the same run, on the
// same two shared cores, sketches-go behind a mutex took 19 to 23 ns, an
// OpenTelemetry histogram 72 to 79 ns and a prometheus native histogram 51 to 77 ns,
// where a Handle called through a function took 8.7 (BenchmarkCount in
// window/sketch/compare). None of ours allocates.
// AddIntN adds a value many times, for sampled values say; AddIntAt and AddAt go
// to the bucket of their own time, which is how one loads a file or passes on
// what devices report late; AddIntNAt and AddNAt do both. AddSketchAt takes a whole
// sketch.Sketch that was made elsewhere, also of the bins of an OpenTelemetry or
// Prometheus histogram (sketch.Exponential, sketch.Explicit).
//
// End a process with Close, whose context has a deadline of its own: Close ships
// what is not counted yet, and returns what could not be sent in time.
// What may not be lost when the process is killed, or the cluster is away for
// longer than the process lives, needs a spool:
//
//	import _ "github.com/distributed-median-tracker/dmt/client/spool"
//
//	rec := c.Recorder("web-17", client.RecorderOptions{Spool: "/var/lib/app/dmt"})
//
// Then only the values of the open bucket, ten seconds at most, are lost with a
// kill -9; Sync brings even those to disk. All that was lost is in Recorder.Err,
// and is told to Options.OnDrop and to the logger: slog's default, unless
// Options.Logger is set.
//
// # Jobs that may run again
//
// A Recorder counts what it is given, also what a job before it has counted. A job
// that is repeated as a whole, by cron or a queue, counts once with a Load, whose id
// stands for the values:
//
//	sum := sha256.Sum256(file)
//	load, err := c.Load(ctx, [16]byte(sum[:16]), client.LoadOptions{})
//	for _, r := range rows { // the same ones in the same order each time
//		err = load.AddInt(ctx, "rtt_us", r.Host, r.Time, r.Value)
//	}
//	err = load.Finish(ctx)
//
// The cluster knows a load again for a week, and goes on where it broke off. A job
// that has other values each time takes out what the run before has counted:
//
//	_, err := c.Delete(ctx, client.Deletion{Metric: "rows", Nodes: []string{"import-2026-11-23"}})
//
// That needs a node, or a span, that only this job counts for. The values follow
// once Delete has returned.
//
// # Accuracy, bytes and flush interval
//
// Accuracy is the cluster's: its precision, fixed when it is created, is that at
// which sketches are shipped and stored. Bytes on the wire for one node and one
// bucket of ten seconds with lognormal values (microseconds, sigma 1.5): the body
// of the request when the node is alone in its process, and its part when a
// hundred share one. The tests of wire_test.go hold these figures.
//
//	values          10        100        1000       10000       100000
//	raw             80        800        8000       80000       800000
//	precision 5     87 / 26   126 / 66   207 / 150  339 / 273   494 / 423    interval +- 1.08 %
//	precision 6     88 / 27   140 / 78   301 / 225  552 / 447   797 / 702    +- 0.54 %
//	precision 7     90 / 28   153 / 91   378 / 308  864 / 736   1326 / 1208  +- 0.27 %, the default
//	precision 8     91 / 29   166 / 103  502 / 437  1336 / 1198 2228 / 2069  +- 0.135 %
//	bound for 7     10        63         260        603         1019
//	bound for 8     12        75         359        979         1756
//
// The bound is the entropy of the counts when the distribution is known
// beforehand, without count, minimum, maximum, sum, names and time. Headers of
// HTTP come on top, 237 bytes for each request, and 200 for its answer. A step of
// precision halves the interval for about one bit for each value that has a bin
// of its own.
//
// FlushEvery trades freshness for bytes. At ten seconds, the width of a bucket,
// each bucket is shipped once. At one second it is shipped in ten parts: with
// 1000 values in ten seconds at precision 7 that is ten requests of 153 bytes
// in place of one of 378. At a minute six buckets share a request, which saves the
// headers and not much else. Nothing of it changes an answer: the sketches of a
// bucket add up to the same bytes however they were cut.
//
// # What is promised
//
// Exactly once. A batch of sketches carries the name of its producer and a
// number. It is sent again, to any member, until it is acknowledged, under the
// same name and with the same bytes, and counted once however often it arrives;
// with a spool also after the process was killed. Flush returns nil when
// everything added before it is counted by the cluster.
//
// Nothing is lost in silence. What the cluster refuses (too old, too new), names
// that are none, NaN, and what memory has no room for is counted by reason in
// Stats, reported once by Flush, for ever by Err, and one by one to
// Options.OnDrop and the logger.
//
// The same holds for tokens. A cluster that has some knows the client by Options.Token
// or Options.TokenFile. While that is missing, expired, revoked or too narrow, the client
// keeps its values as in an outage, tells the logger once, and delivers them when the
// token is right. One batch has sketches of many metrics, so a token that is not for one
// of them holds up the others too.
//
// Bounded memory. Sketches that are not acknowledged take at most
// Options.MaxPendingBytes. Past it the sketches of one bucket are merged, then
// the oldest buckets into ones of a minute, ten minutes, an hour and a day: they
// keep every value but lose their time within those, which Stats.Coarsened,
// Options.OnCoarsen and the logger tell. The cluster knows of it, and widens the
// window of a question that would cut such a bucket: what an answer says of its span
// stays certain. Only when that is not enough are the oldest dropped and reported.
// With a cluster that answers neither happens to what is loaded with AddIntAt: it
// waits for room. An outage of three days of one (metric, node) fits into 40 KiB.
// Besides that a client holds one open bucket for every (metric, node): 0.3 KB
// with a few values in it, 10 to 12 KB with hundreds over some octaves, and
// 0.3 KB again once a bucket passed without any (0.9 KB with a Recorder and
// Handle of its own for each). A Handle that takes thousands of integers in a
// bucket has 2 KB more for each octave of them, 20 KB for latencies. A
// MedianTracker forgets a node that was silent for a minute. BenchmarkIdleMemory
// measures this.
//
// Close waits for everything that the client has started. After it every method
// returns ErrClosed, and values are refused.
//
// # What is left to others
//
// TLS is as the address says: with https:// the certificate is verified by the
// system's roots.
package client
