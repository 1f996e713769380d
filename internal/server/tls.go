package server

import (
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// PlainText is what a member with certificates does with connections that are not
// encrypted. A running cluster is moved to TLS by three rounds of restarts: with
// PlainDialed, then with PlainAccepted, then with PlainRefused.
type PlainText string

// What there is for Options.PlainText.
const (
	PlainRefused  PlainText = "refuse" // the default
	PlainAccepted PlainText = "accept" // others may come without TLS; this member does not
	PlainDialed   PlainText = "dial"   // it goes to others without, too
)

// certificateAlarmLead is how long before its end a certificate is an alarm.
const certificateAlarmLead = 14 * 24 * time.Hour

// certificateAlarms are those about TLS.
func (s *Server) certificateAlarms() (alarms []raftfsm.Alarm) {
	raise := func(format string, args ...any) {
		alarms = append(alarms, raftfsm.Alarm{Name: "certificate", Text: fmt.Sprintf("%s at %s ", s.node.ID(), s.advertise) + fmt.Sprintf(format, args...)})
	}
	if s.certificates == nil {
		return nil
	}
	end, err := s.certificates.Expiry()
	if err != nil {
		raise("goes on with its old certificate, as the new one cannot be used: %v", err)
	}
	if left := time.Until(end); left < certificateAlarmLead {
		raise("has a certificate that ends at %s: put a new one in its place", end.UTC().Format(time.RFC3339))
	}
	if s.plainText != PlainRefused {
		raise("takes connections without TLS: start it with --plain-text refuse once all members and clients have certificates")
	}
	return alarms
}

// allowsRemote reports whether others than this machine may connect: only those that are known,
// unless it is asked for.
func (o *Options) allowsRemote() bool {
	return o.Insecure || o.Certificates != nil && o.PlainText == PlainRefused
}
