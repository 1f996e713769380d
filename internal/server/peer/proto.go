package peer

import (
	"math"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// FingerprintToProto converts the fingerprint of a log entry to its message.
func FingerprintToProto(m raftfsm.EntryMark) *dmtv1.EntryMark {
	return &dmtv1.EntryMark{Index: m.Index, Term: m.Term, Sum: m.Sum}
}

// FingerprintFromProto is the inverse of FingerprintToProto.
func FingerprintFromProto(m *dmtv1.EntryMark) raftfsm.EntryMark {
	return raftfsm.EntryMark{Index: m.GetIndex(), Term: m.GetTerm(), Sum: m.GetSum()}
}

// LaterEpochsToProto converts the records of restores and recoveries to their messages.
func LaterEpochsToProto(list []raftfsm.LaterEpoch) []*dmtv1.LaterEpoch {
	return lists.Map(list, func(e raftfsm.LaterEpoch) *dmtv1.LaterEpoch {
		return &dmtv1.LaterEpoch{
			History: e.History, Member: e.Member, Address: e.Address,
			Undone: e.Undone, Rejoined: e.Rejoined, Confirmed: e.Confirmed, Outsider: e.Outsider,
		}
	})
}

// LaterEpochsFromProto is the inverse of LaterEpochsToProto.
func LaterEpochsFromProto(list []*dmtv1.LaterEpoch) []raftfsm.LaterEpoch {
	return lists.Map(list, func(e *dmtv1.LaterEpoch) raftfsm.LaterEpoch {
		return raftfsm.LaterEpoch{
			History: e.GetHistory(), Member: e.GetMember(), Address: e.GetAddress(),
			Undone: e.GetUndone(), Rejoined: e.GetRejoined(), Confirmed: e.GetConfirmed(), Outsider: e.GetOutsider(),
		}
	})
}

// VerificationToProto converts a member's verification result to its message.
func VerificationToProto(m *raftfsm.MemberVerification) *dmtv1.MemberVerification {
	out := &dmtv1.MemberVerification{
		Id: m.ID, Uuid: m.UUID, Address: m.Address, Phase: string(m.Phase), Index: m.Index, Hash: m.Hash, Differs: m.Differs,
		Rows: m.Rows, Records: m.Records, TookMs: m.Took.Milliseconds(), Error: m.Error,
		DamagedCount: uint64(len(m.Damaged) + m.MoreDamaged),
	}
	if m.Steps > 0 {
		out.Steps = new(m.Steps)
	}
	for _, d := range m.Damaged {
		out.Damaged = append(out.Damaged, &dmtv1.DamagedRecord{Table: d.Table, Key: d.Key, Error: d.Error})
	}
	return out
}

func verificationFromProto(m *dmtv1.MemberVerification) raftfsm.MemberVerification {
	out := raftfsm.MemberVerification{
		ID: m.GetId(), UUID: m.GetUuid(), Address: m.GetAddress(), Phase: raftfsm.Phase(m.GetPhase()), Index: m.GetIndex(), Hash: m.GetHash(),
		Rows: m.GetRows(), Records: m.GetRecords(), Took: time.Duration(m.GetTookMs()) * time.Millisecond, Error: m.GetError(),
		Steps: m.GetSteps(),
	}
	for _, d := range m.GetDamaged() {
		out.Damaged = append(out.Damaged, raftfsm.Damage{Table: d.GetTable(), Key: d.GetKey(), Error: d.GetError()})
	}
	out.MoreDamaged = max(0, int(min(m.GetDamagedCount(), math.MaxInt32))-len(out.Damaged))
	return out
}
