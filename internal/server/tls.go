package server

import (
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/certs"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// PlainText is the policy for connections that do not use the member's certificates
// or, if it has none, for member connections that do not use the member secret. A
// running cluster adopts either in three rolling restarts: with PlainDialed,
// PlainAccepted and PlainRefused.
type PlainText string

// Values of Options.PlainText.
const (
	PlainRefused  PlainText = "refuse" // the default
	PlainAccepted PlainText = "accept" // accept plain text, dial with TLS
	PlainDialed   PlainText = "dial"   // accept and dial plain text
)

// tlsPolicy decides which connections use TLS. A member with both certificates and a
// secret is moving from the secret to certificates, so the secret stays in force.
type tlsPolicy struct {
	certificates, secret *certs.Pair // either may be nil
	plainText            PlainText
}

func (o *Options) tlsPolicy() tlsPolicy {
	return tlsPolicy{o.Certificates, o.MemberSecret, o.PlainText}
}

// dialIdentity returns the identity for connections to members, or nil for plain text.
func (p tlsPolicy) dialIdentity() *certs.Pair {
	switch {
	case p.certificates != nil && p.plainText != PlainDialed:
		return p.certificates
	case p.certificates != nil || p.plainText != PlainDialed:
		return p.secret
	}
	return nil
}

// requiredOfClients reports whether every connection must use TLS.
func (p tlsPolicy) requiredOfClients() bool {
	return p.certificates != nil && p.plainText == PlainRefused
}

// requiredOfMembers reports whether members must prove their identity.
func (p tlsPolicy) requiredOfMembers() bool {
	return p.requiredOfClients() || p.secret != nil && (p.certificates != nil || p.plainText == PlainRefused)
}

// allowsRemote reports whether other machines may connect: TLS must be required, or
// Insecure set.
func (o *Options) allowsRemote() bool { return o.Insecure || o.tlsPolicy().requiredOfClients() }

// certificateAlarms returns the alarms about this member's certificates and secret.
func (s *Server) certificateAlarms() (alarms []raftfsm.Alarm) {
	raise := func(name, text string) {
		alarms = append(alarms, raftfsm.Alarm{Name: name, Text: fmt.Sprintf("%s at %s %s", s.node.ID(), s.advertise, text)})
	}
	if p := s.tls.secret; p != nil {
		if err := p.Err(); err != nil {
			raise(alarmCertificate, "keeps its old member secret, as the new one cannot be used: "+err.Error())
		}
		if !s.tls.requiredOfMembers() {
			raise(alarmCertificate, "accepts members without the secret: start it with --plain-text refuse once all members dial with it")
		}
	}
	if p := s.tls.certificates; p != nil {
		if err := p.Err(); err != nil {
			raise(alarmCertificate, "keeps its old certificate, as the new one cannot be used: "+err.Error())
		}
		if text := describeChainExpiry(p.Chain(), time.Now()); text != "" {
			raise(alarmExpiry, text)
			alarms = append(alarms, raftfsm.Alarm{Name: alarmCertificate}) // existing alert rules watch this name
		}
		if !s.tls.requiredOfClients() {
			raise(alarmCertificate, "takes connections without TLS: start it with --plain-text refuse once all members and clients have certificates")
		}
	}
	return alarms
}

const (
	alarmCertificate = "certificate"

	unprotectedWarning = "members are not authenticated, so anyone who reaches a member's port can bypass the tokens: " +
		"give all members a shared secret (--member-secret-file) or certificates, as docs/security.md describes"
)

// isUnprotected reports whether the member routes undermine the cluster's tokens.
func (s *Server) isUnprotected() bool { return !s.tls.requiredOfMembers() && s.auth.HasTokens() }

// warnIfUnprotected logs the warning once: at the start, or when the first token appears.
func (s *Server) warnIfUnprotected() {
	if s.tls.requiredOfMembers() {
		return
	}
	for !s.isUnprotected() {
		select {
		case <-s.ending.Done():
			return
		case <-time.After(time.Second):
		}
	}
	s.log.Warn(unprotectedWarning)
}
