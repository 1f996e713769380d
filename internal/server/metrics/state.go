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

// stateMetric is an unlabelled gauge or counter whose value is read from State.
type stateMetric struct {
	desc      *prometheus.Desc
	valueType prometheus.ValueType
	readValue func(*State) float64
}

// State is a snapshot of the member for one scrape.
type State struct {
	Status            raftfsm.Status
	Stats             raftfsm.Stats
	Version           string
	CertificateExpiry time.Time // zero if TLS is not configured
	VerifiedAt        time.Time // last successful verification of the state file; zero before the first
	TokenExpiry       time.Time // earliest expiry of any token; zero if no token expires
	SendSpread        time.Duration
	Connections       listener.Stats
	Limits            []*dmtv1.Limit
	MetricStreams     int
	LosingNames       int     // metric names with continuing loss
	SecondsUntilFull  float64 // +Inf if the disk lasts; NaN if unknown
}

// stateCollector is a prometheus.Collector that exports State.
type stateCollector struct {
	readState         func() *State
	unlabelledMetrics []stateMetric
	allDescs          []*prometheus.Desc

	certificateExpiryDesc, credentialExpiryDesc, buildInfoDesc, lastLeaderContactDesc, alarmDesc, rolledUpUntilDesc, cardinalityLimitDesc, openConnsDesc, evictedConnsDesc, rejectedConnsDesc *prometheus.Desc
	memberReachableDesc, memberLagDesc, memberClockSkewDesc, memberFreeDiskDesc, ownClockSkewDesc, failuresToleratedDesc, retainedLogBytesDesc, retainedLogLimitDesc                          *prometheus.Desc

	sendSpreadDesc *prometheus.Desc
}

// RegisterState exports the gauges of the member. Each scrape calls read once.
func (m *Metrics) RegisterState(read func() *State) { m.registry.MustRegister(newStateCollector(read)) }

func newStateCollector(read func() *State) *stateCollector {
	st := &stateCollector{readState: read}
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		d := prometheus.NewDesc(name, help, labels, nil)
		st.allDescs = append(st.allDescs, d)
		return d
	}
	add := func(kind prometheus.ValueType) func(name, help string, read func(*State) float64) {
		return func(name, help string, read func(*State) float64) {
			st.unlabelledMetrics = append(st.unlabelledMetrics, stateMetric{desc(name, help), kind, read})
		}
	}
	st.addRaftMetrics(add(prometheus.GaugeValue), add(prometheus.CounterValue))
	st.addStoreMetrics(add(prometheus.GaugeValue), add(prometheus.CounterValue))
	add(prometheus.GaugeValue)("dmt_senders_continuing_loss", "Metric names in the cluster that keep losing values; dmt senders shows why.",
		func(s *State) float64 { return float64(s.LosingNames) })
	st.buildInfoDesc = desc("dmt_build_info", "Always 1. The labels hold the versions of dmt and Go.", "version", "go")
	st.lastLeaderContactDesc = desc("dmt_raft_last_contact_seconds", "Time since this member's last contact with a leader; 0 on a leader that a quorum follows, and absent before the first contact.")
	st.alarmDesc = desc("dmt_alarm", "1 while the alarm is raised; dmt status shows the details.", "alarm")
	st.certificateExpiryDesc = desc("dmt_certificate_expiry_seconds", "Unix time at which this member's certificate expires; absent without TLS.")
	st.credentialExpiryDesc = desc("dmt_credential_expiry_seconds", "Unix time of the earliest expiry of any token, or of any certificate in the chain of this member.", "kind")
	st.cardinalityLimitDesc = desc("dmt_limit", "Cardinality limit configured on this member; absent if the limit is disabled.", "limit")
	st.openConnsDesc = desc("dmt_connections", "Open connections of other members and of clients.", "of")
	st.sendSpreadDesc = desc("dmt_ingest_send_spread_seconds",
		"Time over which this member, as the leader, asks clients to spread their batches; 0 unless it is busy.")
	st.evictedConnsDesc = desc("dmt_connections_cut_total", "Idle connections that were closed to admit new ones at the connection limit.")
	st.rejectedConnsDesc = desc("dmt_connections_refused_total", "Connections rejected at the connection limit.")
	st.rolledUpUntilDesc = desc("dmt_store_sealed_timestamp_seconds", "Unix time up to which the buckets of a tier are rolled up.", "tier")
	st.failuresToleratedDesc = desc("dmt_raft_failures_tolerated", "Number of further voters that can fail without a loss of quorum; on the leader only.")
	st.ownClockSkewDesc = desc("dmt_clock_skew_seconds", "Wall clock of this member minus the median clock of a quorum; absent without contact with a leader.")
	st.memberReachableDesc = desc("dmt_member_reachable", "1 if the member responds to the leader; on the leader only.", "member")
	st.memberLagDesc = desc("dmt_member_lag_entries", "Committed log entries that a member has not applied; on the leader only.", "member")
	st.memberClockSkewDesc = desc("dmt_member_clock_skew_seconds", "Wall clock of a member minus the median clock of a quorum; on the leader only.", "member")
	st.memberFreeDiskDesc = desc("dmt_member_free_disk_bytes", "Free disk space of a member; on the leader only.", "member")
	st.retainedLogBytesDesc = desc("dmt_raft_log_held_bytes", "Bytes of the Raft log that this member retains for a lagging member.", "member")
	st.retainedLogLimitDesc = desc("dmt_raft_log_hold_limit_bytes", "Limit on the log bytes retained for a lagging member, beyond which it needs a snapshot; 0 while nothing is retained.", "member")
	return st
}

func (st *stateCollector) addRaftMetrics(gauge, counter func(name, help string, read func(*State) float64)) {
	gauge("dmt_raft_leader", "1 while this member leads.", func(s *State) float64 { return boolToFloat(s.Status.State == "leader") })
	gauge("dmt_raft_leader_known", "1 while a leader is known.", func(s *State) float64 { return boolToFloat(s.Status.LeaderID != "") })
	gauge("dmt_raft_term", "Current Raft term.", func(s *State) float64 { return float64(s.Status.Term) })
	gauge("dmt_raft_last_index", "Index of the last entry in the log.", func(s *State) float64 { return float64(s.Status.LastIndex) })
	gauge("dmt_raft_commit_index", "Highest log index known to be committed.", func(s *State) float64 { return float64(s.Status.CommitIndex) })
	gauge("dmt_raft_applied_index", "Highest log index that this member has applied.", func(s *State) float64 { return float64(s.Status.AppliedIndex) })
	gauge("dmt_raft_lag_entries", "Committed log entries that this member has not applied.", func(s *State) float64 {
		return applyLagEntries(s.Status.CommitIndex, s.Status.AppliedIndex)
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
	gauge("dmt_raft_queued_bytes", "Bytes of the writes that wait to enter the log.", func(s *State) float64 { return float64(s.Stats.BytesQueued) })
	counter("dmt_raft_elections_total", "Elections in which this member was a candidate.", func(s *State) float64 { return float64(s.Stats.Elections) })
	counter("dmt_raft_elections_won_total", "Elections that this member won.", func(s *State) float64 { return float64(s.Stats.ElectionsWon) })
	counter("dmt_raft_leader_changes_total", "Leader changes that this member has seen.", func(s *State) float64 { return float64(s.Stats.LeaderChanges) })
	counter("dmt_raft_snapshots_total", "Times that the log was truncated after a flush.", func(s *State) float64 { return float64(s.Stats.Snapshots) })
	counter("dmt_raft_snapshot_installs_total", "Snapshots from other members that this member has installed.", func(s *State) float64 { return float64(s.Stats.Installs) })
	counter("dmt_raft_snapshots_sent_total", "Snapshots that this member began to send.", func(s *State) float64 { return float64(s.Stats.SnapshotsSent) })
}

func (st *stateCollector) addStoreMetrics(gauge, counter func(name, help string, read func(*State) float64)) {
	gauge("dmt_clock_timestamp_seconds", "The log clock, as a Unix time.", func(s *State) float64 { return millisToSeconds(s.Stats.Storage.ClockMs) })
	gauge("dmt_clock_expiry_timestamp_seconds", "Unix time that drives expiry: the log clock, or its value before a jump that is not yet accepted.", func(s *State) float64 { return millisToSeconds(s.Stats.Storage.ExpiryMs) })
	gauge("dmt_clock_held", "1 while expiry waits for a jump of the log clock to be accepted.", func(s *State) float64 { return boolToFloat(s.Stats.Storage.ClockHeld) })
	gauge("dmt_disk_free_bytes", "Free bytes of the file system of the data directory.", func(s *State) float64 { return float64(s.Status.FreeDiskBytes) })
	gauge("dmt_disk_until_full_seconds",
		"Time until this member has no room for writes, at the present rate. +Inf beyond a year, and NaN while unknown.",
		func(s *State) float64 { return s.SecondsUntilFull })
	gauge("dmt_store_metrics", "Live metrics.", func(s *State) float64 { return float64(s.Stats.Storage.Metrics) })
	gauge("dmt_store_metric_streams", "Live metric streams of OTLP and remote write.", func(s *State) float64 { return float64(s.MetricStreams) })
	gauge("dmt_store_nodes", "Live nodes.", func(s *State) float64 { return float64(s.Stats.Storage.Nodes) })
	gauge("dmt_store_quarantines", "Active quarantine rules, which exclude values from query results.", func(s *State) float64 {
		return float64(s.Stats.Storage.Quarantines)
	})
	gauge("dmt_store_series", "Live series: pairs of a metric and a node.", func(s *State) float64 { return float64(s.Stats.Storage.Series) })
	gauge("dmt_store_producers", "Producers in the deduplication table.", func(s *State) float64 { return float64(s.Stats.Storage.Producers) })
	counter("dmt_store_values_total", "Values that the cluster has ingested since its creation.", func(s *State) float64 { return float64(s.Stats.Storage.Values) })
	gauge("dmt_store_file_bytes", "Size of the state file.", func(s *State) float64 { return float64(s.Stats.Storage.FileBytes) })
	gauge("dmt_store_free_bytes", "Unused bytes in the state file.", func(s *State) float64 { return float64(s.Stats.Storage.FreeBytes) })
	gauge("dmt_store_head_bytes", "Bytes in the in-memory head that no flush has begun to write.", func(s *State) float64 { return float64(s.Stats.Storage.HeadBytes) })
	gauge("dmt_store_head_limit_bytes", "Head size that triggers a flush. It grows with the live streams, if memory and disk allow.", func(s *State) float64 { return float64(s.Stats.Storage.HeadLimit) })
	gauge("dmt_store_flushed_index", "Highest log index that is flushed to the state file.", func(s *State) float64 { return float64(s.Stats.Storage.FlushedIndex) })
	gauge("dmt_store_flushing", "1 while a flush runs.", func(s *State) float64 { return boolToFloat(s.Stats.Storage.Flushing) })
	gauge("dmt_store_views", "Open read transactions of queries.", func(s *State) float64 { return float64(s.Stats.Storage.Views) })
	gauge("dmt_store_oldest_view_seconds", "Age of the oldest open read transaction: the file grows while it keeps old pages.", func(s *State) float64 { return s.Stats.Storage.OldestView.Seconds() })
	gauge("dmt_store_streams", "Snapshots and backups that are being sent.", func(s *State) float64 { return float64(s.Stats.Storage.Streams) })
	counter("dmt_store_flushed_bytes_total", "Bytes of the in-memory head that flushes have written.", func(s *State) float64 { return float64(s.Stats.Storage.FlushedBytes) })
	counter("dmt_store_rows_written_total", "Rows written by flushes, including the rows of coarser tiers.", func(s *State) float64 { return float64(s.Stats.Storage.RowsWritten) })
	counter("dmt_store_rows_rolled_up_total", "Rows read to roll up the buckets of coarser tiers.", func(s *State) float64 { return float64(s.Stats.Storage.RowsRolledUp) })
	counter("dmt_store_rows_expired_total", "Expired rows that were dropped.", func(s *State) float64 { return float64(s.Stats.Storage.RowsDropped) })
	gauge("dmt_store_resident_label_sets", "Label sets in memory: those that had a value or report in about the last hour.",
		func(s *State) float64 { return float64(s.Stats.Storage.ResidentMetrics) })
	gauge("dmt_store_archived_label_sets", "Past label sets, which are only in the state file.",
		func(s *State) float64 { return float64(s.Stats.Storage.ArchivedMetrics) })
	gauge("dmt_store_resident_nodes", "Nodes in memory.", func(s *State) float64 { return float64(s.Stats.Storage.ResidentNodes) })
	gauge("dmt_store_archived_nodes", "Past nodes, which are only in the state file.", func(s *State) float64 { return float64(s.Stats.Storage.ArchivedNodes) })
	gauge("dmt_store_totals", "Totals (pre-aggregated metrics) that this member maintains.", func(s *State) float64 { return float64(s.Stats.Storage.Totals) })
	gauge("dmt_store_unbuilt_totals", "Names, and labels of names, whose totals are still being built. Queries that need them are slower.", func(s *State) float64 { return float64(s.Stats.Storage.UnbuiltTotals) })
	gauge("dmt_store_pending_removals", "Label sets that deletes, quarantines and releases have yet to change. Queries of their names wait.",
		func(s *State) float64 { return float64(s.Stats.Storage.RemovalBacklog) })
	gauge("dmt_store_last_verified_timestamp_seconds", "When the state file last passed a verification; 0 before the first since the start.",
		func(s *State) float64 { return float64(max(0, s.VerifiedAt.Unix())) })
	counter("dmt_store_repairs_total", "Times that a damaged state file was replaced with another member's copy.",
		func(s *State) float64 { return float64(s.Stats.Repairs) })
	counter("dmt_store_compactions_total", "Times that the state file was rewritten without its free space.", func(s *State) float64 { return float64(s.Stats.Storage.Compactions) })
}

// Describe implements prometheus.Collector.
func (st *stateCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range st.allDescs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (st *stateCollector) Collect(ch chan<- prometheus.Metric) {
	s := st.readState()
	put := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	for _, g := range st.unlabelledMetrics {
		ch <- prometheus.MustNewConstMetric(g.desc, g.valueType, g.readValue(s))
	}
	put(st.buildInfoDesc, 1, s.Version, runtime.Version())
	if s.Stats.SinceLeader >= 0 {
		put(st.lastLeaderContactDesc, s.Stats.SinceLeader.Seconds())
	}
	for _, name := range raftfsm.AlarmNames() {
		put(st.alarmDesc, boolToFloat(slices.Contains(s.Status.Alarms, name)), name)
	}
	if !s.CertificateExpiry.IsZero() {
		put(st.certificateExpiryDesc, float64(s.CertificateExpiry.Unix()))
		put(st.credentialExpiryDesc, float64(s.CertificateExpiry.Unix()), "certificate")
	}
	if !s.TokenExpiry.IsZero() {
		put(st.credentialExpiryDesc, float64(s.TokenExpiry.Unix()), "token")
	}
	put(st.sendSpreadDesc, s.SendSpread.Seconds())
	put(st.openConnsDesc, float64(s.Connections.Clients), "clients")
	put(st.openConnsDesc, float64(s.Connections.Members), "members")
	ch <- prometheus.MustNewConstMetric(st.evictedConnsDesc, prometheus.CounterValue, float64(s.Connections.Evicted))
	ch <- prometheus.MustNewConstMetric(st.rejectedConnsDesc, prometheus.CounterValue, float64(s.Connections.Rejected))
	for _, l := range s.Limits {
		if l.GetLimit() > 0 {
			put(st.cardinalityLimitDesc, float64(l.GetLimit()), l.GetName())
		}
	}
	for _, tier := range s.Stats.Storage.Sealed {
		if tier.Upto > window.MinTime { // skip a tier that has no rolled-up buckets yet
			put(st.rolledUpUntilDesc, float64(tier.Upto), tier.Width)
		}
	}
	if s.Status.FailuresTolerated >= 0 {
		put(st.failuresToleratedDesc, float64(s.Status.FailuresTolerated))
	}
	st.collectRetainedLogBytes(&s.Status, put)
	for _, m := range s.Status.Members {
		if m.ID == s.Status.ID && m.ClockKnown {
			put(st.ownClockSkewDesc, float64(m.ClockSkewMs)/1000)
		}
		if s.Status.State != "leader" {
			continue
		}
		put(st.memberReachableDesc, boolToFloat(m.Reachable), m.ID)
		if m.Reachable {
			put(st.memberLagDesc, applyLagEntries(s.Status.CommitIndex, m.AppliedIndex), m.ID)
			if m.ClockKnown {
				put(st.memberClockSkewDesc, float64(m.ClockSkewMs)/1000, m.ID)
			}
			put(st.memberFreeDiskDesc, float64(m.FreeDiskBytes), m.ID)
		}
	}
}

func (st *stateCollector) collectRetainedLogBytes(s *raftfsm.Status, put func(*prometheus.Desc, float64, ...string)) {
	for _, m := range s.Members {
		if m.ID == s.ID {
			continue
		}
		var hold raftfsm.LogHold
		if i := slices.IndexFunc(s.LogHolds, func(h raftfsm.LogHold) bool { return h.Member == m.ID }); i >= 0 {
			hold = s.LogHolds[i]
		}
		put(st.retainedLogBytesDesc, float64(hold.Bytes), m.ID)
		put(st.retainedLogLimitDesc, float64(hold.LimitBytes), m.ID)
	}
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func millisToSeconds(ms int64) float64 { return float64(ms) / 1000 }

// applyLagEntries returns the number of committed entries that are not yet applied. It returns 0 if
// applied exceeds commit, which can happen because the two indexes are read at different times.
func applyLagEntries(commit, applied uint64) float64 { return float64(commit - min(commit, applied)) }
