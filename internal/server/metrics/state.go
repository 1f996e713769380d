package metrics

import (
	"runtime"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/listener"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// gauge is an unlabeled metric that is read from State.
type gauge struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	read func(*State) float64
}

// State is a snapshot of the member for one scrape.
type State struct {
	Status            raftfsm.Status
	Stats             raftfsm.Stats
	Version           string
	CertificateExpiry time.Time // zero without TLS
	TokenExpiry       time.Time // the earliest; zero if no token expires
	Connections       listener.Stats
	Limits            []*dmtv1.Limit
	MetricStreams     int
}

// stateCollector exports State.
type stateCollector struct {
	read func() *State
	list []gauge

	certificate, expiry, build, lastContact, alarm, rolledUp, limit, connections, evicted, rejected *prometheus.Desc
	memberReachable, memberLag, memberSkew, memberDisk, skew, tolerated, held, holdLimit            *prometheus.Desc
}

// RegisterState exports the gauges of the member. Each scrape calls read once.
func (m *Metrics) RegisterState(read func() *State) { m.registry.MustRegister(newStateCollector(read)) }

func newStateCollector(read func() *State) *stateCollector {
	st := &stateCollector{read: read}
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	add := func(kind prometheus.ValueType) func(name, help string, read func(*State) float64) {
		return func(name, help string, read func(*State) float64) {
			st.list = append(st.list, gauge{desc(name, help), kind, read})
		}
	}
	st.addRaft(add(prometheus.GaugeValue), add(prometheus.CounterValue))
	st.addStore(add(prometheus.GaugeValue), add(prometheus.CounterValue))
	st.build = desc("dmt_build_info", "1, with the version of the program.", "version", "go")
	st.lastContact = desc("dmt_raft_last_contact_seconds", "Since this member heard from a leader, 0 on the leader; absent before the first time.")
	st.alarm = desc("dmt_alarm", "1 while an operator should look: see the alarms of dmt status.", "alarm")
	st.certificate = desc("dmt_certificate_expiry_seconds", "When the certificate of this member ends, as a Unix time; absent without TLS.")
	st.expiry = desc("dmt_credential_expiry_seconds", "Unix time of the earliest expiry of any token, or of any certificate in the chain of this member.", "kind")
	st.limit = desc("dmt_limit", "How many there may be, by the settings of this member; absent without a limit.", "limit")
	st.connections = desc("dmt_connections", "Open connections, of other members and of everybody else.", "of")
	st.evicted = desc("dmt_connections_cut_total", "Connections that waited for a request and were cut for others to get in.")
	st.rejected = desc("dmt_connections_refused_total", "Connections that were not let in.")
	st.rolledUp = desc("dmt_store_sealed_timestamp_seconds", "Up to when the buckets of a tier are rolled up.", "tier")
	st.tolerated = desc("dmt_raft_failures_tolerated", "How many more voters may fail while the cluster goes on; on the leader only.")
	st.skew = desc("dmt_clock_skew_seconds", "Wall clock of this member minus the median one of a quorum; absent while no leader is heard.")
	st.memberReachable = desc("dmt_member_reachable", "1 for members that the leader hears from; on the leader only.", "member")
	st.memberLag = desc("dmt_member_lag_entries", "Committed log entries that a member has not applied; on the leader only.", "member")
	st.memberSkew = desc("dmt_member_clock_skew_seconds", "Wall clock of a member minus the median one of a quorum; on the leader only.", "member")
	st.memberDisk = desc("dmt_member_free_disk_bytes", "Free disk of a member; on the leader only.", "member")
	st.held = desc("dmt_raft_log_held_bytes", "Bytes of the log that this member keeps because another one lacks them.", "member")
	st.holdLimit = desc("dmt_raft_log_hold_limit_bytes", "Held bytes beyond which the other member needs a snapshot; 0 while nothing is held.", "member")
	return st
}

func (st *stateCollector) addRaft(gauge, counter func(name, help string, read func(*State) float64)) {
	gauge("dmt_raft_leader", "1 while this member leads.", func(s *State) float64 { return boolValue(s.Status.State == "leader") })
	gauge("dmt_raft_leader_known", "1 while a leader is known.", func(s *State) float64 { return boolValue(s.Status.LeaderID != "") })
	gauge("dmt_raft_term", "Term of Raft.", func(s *State) float64 { return float64(s.Status.Term) })
	gauge("dmt_raft_last_index", "Index of the last entry in the log.", func(s *State) float64 { return float64(s.Status.LastIndex) })
	gauge("dmt_raft_commit_index", "Index up to which the log is known to be on a quorum.", func(s *State) float64 { return float64(s.Status.CommitIndex) })
	gauge("dmt_raft_applied_index", "Index up to which the state of this member has the log.", func(s *State) float64 { return float64(s.Status.AppliedIndex) })
	gauge("dmt_raft_lag_entries", "Committed log entries that this member has not applied.", func(s *State) float64 {
		return lag(s.Status.CommitIndex, s.Status.AppliedIndex)
	})
	gauge("dmt_raft_members", "Members of the cluster.", func(s *State) float64 { return float64(len(s.Status.Members)) })
	gauge("dmt_raft_voters", "Members that vote.", func(s *State) float64 {
		n := 0
		for _, m := range s.Status.Members {
			if m.Voter {
				n++
			}
		}
		return float64(n)
	})
	gauge("dmt_raft_log_entries", "Entries in the log.", func(s *State) float64 { return float64(s.Status.LogEntries) })
	gauge("dmt_raft_log_bytes", "Bytes of the entries in the log.", func(s *State) float64 { return float64(s.Status.LogBytes) })
	gauge("dmt_raft_entries_in_flight", "Log entries that are proposed and not applied.", func(s *State) float64 { return float64(s.Stats.EntriesFlying) })
	gauge("dmt_raft_queued_bytes", "Bytes of the requests with values that wait for the log.", func(s *State) float64 { return float64(s.Stats.BytesQueued) })
	counter("dmt_raft_elections_total", "Elections that this member stood for.", func(s *State) float64 { return float64(s.Stats.Elections) })
	counter("dmt_raft_elections_won_total", "Elections that this member won.", func(s *State) float64 { return float64(s.Stats.ElectionsWon) })
	counter("dmt_raft_leader_changes_total", "Leaders that this member has seen, one after another.", func(s *State) float64 { return float64(s.Stats.LeaderChanges) })
	counter("dmt_raft_snapshots_total", "Times that the log was cut behind a flush.", func(s *State) float64 { return float64(s.Stats.Snapshots) })
	counter("dmt_raft_snapshot_installs_total", "Snapshots of other members that replaced the state of this one.", func(s *State) float64 { return float64(s.Stats.Installs) })
	counter("dmt_raft_snapshots_sent_total", "Snapshots that this member began to send.", func(s *State) float64 { return float64(s.Stats.SnapshotsSent) })
}

func (st *stateCollector) addStore(gauge, counter func(name, help string, read func(*State) float64)) {
	gauge("dmt_clock_timestamp_seconds", "Log clock.", func(s *State) float64 { return seconds(s.Stats.Storage.ClockMs) })
	gauge("dmt_clock_expiry_timestamp_seconds", "Clock that expiry goes by: the log clock, or where it stood before a jump.", func(s *State) float64 { return seconds(s.Stats.Storage.ExpiryMs) })
	gauge("dmt_clock_held", "1 while expiry waits for a jump of the log clock to be accepted.", func(s *State) float64 { return boolValue(s.Stats.Storage.ClockHeld) })
	gauge("dmt_disk_free_bytes", "Free bytes of the file system of the data directory.", func(s *State) float64 { return float64(s.Status.FreeDiskBytes) })
	gauge("dmt_store_metrics", "Metrics that are alive.", func(s *State) float64 { return float64(s.Stats.Storage.Metrics) })
	gauge("dmt_store_metric_streams", "Metric streams of OTLP and remote write that are alive.", func(s *State) float64 { return float64(s.MetricStreams) })
	gauge("dmt_store_nodes", "Nodes that are alive.", func(s *State) float64 { return float64(s.Stats.Storage.Nodes) })
	gauge("dmt_store_quarantines", "Quarantines in force, which leave values out of answers.", func(s *State) float64 {
		return float64(s.Stats.Storage.Quarantines)
	})
	gauge("dmt_store_series", "Pairs of a metric and a node that are alive.", func(s *State) float64 { return float64(s.Stats.Storage.Series) })
	gauge("dmt_store_producers", "Producers remembered, so that their batches are counted once.", func(s *State) float64 { return float64(s.Stats.Storage.Producers) })
	counter("dmt_store_values_total", "Values ever counted by the cluster.", func(s *State) float64 { return float64(s.Stats.Storage.Values) })
	gauge("dmt_store_file_bytes", "Size of the state file.", func(s *State) float64 { return float64(s.Stats.Storage.FileBytes) })
	gauge("dmt_store_free_bytes", "Bytes of the state file that hold nothing.", func(s *State) float64 { return float64(s.Stats.Storage.FreeBytes) })
	gauge("dmt_store_head_bytes", "Bytes in memory that no flush has begun to write.", func(s *State) float64 { return float64(s.Stats.Storage.HeadBytes) })
	gauge("dmt_store_head_limit_bytes", "Bytes in memory that ask for a flush; at twice as many, values are refused while one runs.", func(s *State) float64 { return float64(s.Stats.Storage.HeadLimit) })
	gauge("dmt_store_flushed_index", "Index up to which the state file has the log.", func(s *State) float64 { return float64(s.Stats.Storage.FlushedIndex) })
	gauge("dmt_store_flushing", "1 while a flush runs.", func(s *State) float64 { return boolValue(s.Stats.Storage.Flushing) })
	gauge("dmt_store_views", "Read transactions of queries that are open.", func(s *State) float64 { return float64(s.Stats.Storage.Views) })
	gauge("dmt_store_oldest_view_seconds", "Age of the oldest open read transaction: the file grows while it keeps old pages.", func(s *State) float64 { return s.Stats.Storage.OldestView.Seconds() })
	gauge("dmt_store_streams", "Snapshots and backups on their way out.", func(s *State) float64 { return float64(s.Stats.Storage.Streams) })
	counter("dmt_store_flushed_bytes_total", "Bytes in memory that flushes have written.", func(s *State) float64 { return float64(s.Stats.Storage.FlushedBytes) })
	counter("dmt_store_rows_written_total", "Rows written by flushes, those of coarser tiers included.", func(s *State) float64 { return float64(s.Stats.Storage.RowsWritten) })
	counter("dmt_store_rows_rolled_up_total", "Rows read to seal buckets of coarser tiers.", func(s *State) float64 { return float64(s.Stats.Storage.RowsRolledUp) })
	counter("dmt_store_rows_expired_total", "Expired rows that were dropped.", func(s *State) float64 { return float64(s.Stats.Storage.RowsDropped) })
	gauge("dmt_store_totals", "Automatic totals that the member has made.", func(s *State) float64 { return float64(s.Stats.Storage.Totals) })
	gauge("dmt_store_unbuilt_totals", "Names, and labels of names, whose totals are still being built. Queries that need them are slower.", func(s *State) float64 { return float64(s.Stats.Storage.UnbuiltTotals) })
	counter("dmt_store_compactions_total", "Times that the state file was rewritten without its free space.", func(s *State) float64 { return float64(s.Stats.Storage.Compactions) })
}

// Describe implements prometheus.Collector.
func (st *stateCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, g := range st.list {
		ch <- g.desc
	}
	for _, d := range []*prometheus.Desc{st.certificate, st.expiry, st.build, st.lastContact, st.alarm, st.limit, st.connections, st.evicted, st.rejected, st.rolledUp, st.skew, st.tolerated, st.memberReachable, st.memberLag, st.memberSkew, st.memberDisk, st.held, st.holdLimit} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (st *stateCollector) Collect(ch chan<- prometheus.Metric) {
	s := st.read()
	put := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	for _, g := range st.list {
		ch <- prometheus.MustNewConstMetric(g.desc, g.kind, g.read(s))
	}
	put(st.build, 1, s.Version, runtime.Version())
	if s.Stats.SinceLeader >= 0 {
		put(st.lastContact, s.Stats.SinceLeader.Seconds())
	}
	for _, name := range raftfsm.AlarmNames() {
		put(st.alarm, boolValue(slices.Contains(s.Status.Alarms, name)), name)
	}
	if !s.CertificateExpiry.IsZero() {
		put(st.certificate, float64(s.CertificateExpiry.Unix()))
		put(st.expiry, float64(s.CertificateExpiry.Unix()), "certificate")
	}
	if !s.TokenExpiry.IsZero() {
		put(st.expiry, float64(s.TokenExpiry.Unix()), "token")
	}
	put(st.connections, float64(s.Connections.Clients), "clients")
	put(st.connections, float64(s.Connections.Members), "members")
	ch <- prometheus.MustNewConstMetric(st.evicted, prometheus.CounterValue, float64(s.Connections.Evicted))
	ch <- prometheus.MustNewConstMetric(st.rejected, prometheus.CounterValue, float64(s.Connections.Rejected))
	for _, l := range s.Limits {
		if l.GetLimit() > 0 {
			put(st.limit, float64(l.GetLimit()), l.GetName())
		}
	}
	for _, tier := range s.Stats.Storage.Sealed {
		if tier.Upto > window.MinTime { // else nothing is rolled up yet
			put(st.rolledUp, float64(tier.Upto), tier.Width)
		}
	}
	if s.Status.FailuresTolerated >= 0 {
		put(st.tolerated, float64(s.Status.FailuresTolerated))
	}
	st.collectLogHolds(&s.Status, put)
	for _, m := range s.Status.Members {
		if m.ID == s.Status.ID && m.ClockKnown {
			put(st.skew, float64(m.ClockSkewMs)/1000)
		}
		if s.Status.State != "leader" {
			continue
		}
		put(st.memberReachable, boolValue(m.Reachable), m.ID)
		if m.Reachable {
			put(st.memberLag, lag(s.Status.CommitIndex, m.AppliedIndex), m.ID)
			if m.ClockKnown {
				put(st.memberSkew, float64(m.ClockSkewMs)/1000, m.ID)
			}
			put(st.memberDisk, float64(m.FreeDiskBytes), m.ID)
		}
	}
}

func (st *stateCollector) collectLogHolds(s *raftfsm.Status, put func(*prometheus.Desc, float64, ...string)) {
	for _, m := range s.Members {
		if m.ID == s.ID {
			continue
		}
		var hold raftfsm.LogHold
		if i := slices.IndexFunc(s.LogHolds, func(h raftfsm.LogHold) bool { return h.Member == m.ID }); i >= 0 {
			hold = s.LogHolds[i]
		}
		put(st.held, float64(hold.Bytes), m.ID)
		put(st.holdLimit, float64(hold.LimitBytes), m.ID)
	}
}

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func seconds(ms int64) float64 { return float64(ms) / 1000 }

// lag returns commit - applied, or 0 if applied was read later and is ahead.
func lag(commit, applied uint64) float64 { return float64(commit - min(commit, applied)) }
