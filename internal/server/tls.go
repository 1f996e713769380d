package server

import (
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// PlainText is the policy of a member with certificates for unencrypted connections.
// A running cluster moves to TLS in three rolling restarts: with PlainDialed,
// PlainAccepted and PlainRefused.
type PlainText string

// Values of Options.PlainText.
const (
	PlainRefused  PlainText = "refuse" // the default
	PlainAccepted PlainText = "accept" // accept plain text, dial with TLS
	PlainDialed   PlainText = "dial"   // accept and dial plain text
)

// certificateAlarmLead is how long before its expiry a certificate raises an alarm.
const certificateAlarmLead = 14 * 24 * time.Hour

// certificateAlarms returns the alarms about TLS.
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

// allowsRemote reports whether other machines may connect: TLS must be required, or
// Insecure set.
func (o *Options) allowsRemote() bool {
	return o.Insecure || o.Certificates != nil && o.PlainText == PlainRefused
}
