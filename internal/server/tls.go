package server

import (
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// PlainText is the policy for unencrypted connections. With certificates it applies to all
// connections; with only a member secret it applies to connections between members. A running
// cluster adopts TLS in three rolling restarts: with PlainDialed, then PlainAccepted, then
// PlainRefused.
type PlainText string

// These are the policies for unencrypted connections, as set in Options.PlainText.
const (
	PlainRefused  PlainText = "refuse" // reject plain text; this is the default
	PlainAccepted PlainText = "accept" // accept plain-text connections, but use TLS to dial other members
	PlainDialed   PlainText = "dial"   // accept plain-text connections, and dial other members in plain text
)

// tlsPolicy decides which connections use TLS. A member has both certificates and a member secret
// while it migrates from the secret to certificates. During the migration, it still requires TLS
// from other members.
type tlsPolicy struct {
	// TLS identities from certificate files and from the member secret; nil if not configured
	certificates, memberSecret *certs.Identity
	plainTextPolicy            PlainText
	hasDefaultSecret           bool
}

func (o *Options) tlsPolicy() tlsPolicy {
	return tlsPolicy{o.Certificates, o.MemberSecret, o.PlainText, o.DefaultSecret != nil}
}

// dialIdentity returns the TLS identity for connections to other members, or nil for plain text.
func (p tlsPolicy) dialIdentity() *certs.Identity {
	switch {
	case p.certificates != nil && p.plainTextPolicy != PlainDialed:
		return p.certificates
	case p.certificates != nil || p.plainTextPolicy != PlainDialed:
		return p.memberSecret
	}
	return nil
}

// requiresClientTLS reports whether every connection must use TLS.
func (p tlsPolicy) requiresClientTLS() bool {
	return p.certificates != nil && p.plainTextPolicy == PlainRefused
}

// requiresMemberTLS reports whether members must prove their identity.
func (p tlsPolicy) requiresMemberTLS() bool {
	return p.requiresClientTLS() || p.memberSecret != nil && (p.certificates != nil || p.plainTextPolicy == PlainRefused)
}

// allowsRemoteConnections reports whether other machines may connect: TLS must be required, or
// Insecure set.
func (o *Options) allowsRemoteConnections() bool {
	return o.Insecure || o.tlsPolicy().requiresClientTLS()
}

// NeedsDefaultSecret reports whether a member with these options uses DefaultSecret.
func (o *Options) NeedsDefaultSecret() bool {
	return !o.Insecure && !o.tlsPolicy().requiresMemberTLS()
}

// certificateAlarms returns the alarms about this member's certificates and member secret.
func (s *Server) certificateAlarms() (alarms []raftfsm.Alarm) {
	raise := func(name, text string) {
		alarms = append(alarms, raftfsm.Alarm{Name: name, Text: fmt.Sprintf("%s at %s %s", s.raftNode.ID(), s.advertiseAddr, text)})
	}
	if identity := s.tlsPolicy.memberSecret; identity != nil {
		if err := identity.Err(); err != nil {
			raise(alarmCertificate, "keeps its old member secret, as the new one cannot be used: "+err.Error())
		}
		if !s.tlsPolicy.requiresMemberTLS() {
			raise(alarmCertificate, "accepts members without the secret: start it with --plain-text refuse once all members dial with it")
		}
	}
	if identity := s.tlsPolicy.certificates; identity != nil {
		if err := identity.Err(); err != nil {
			raise(alarmCertificate, "keeps its old certificate, as the new one cannot be used: "+err.Error())
		}
		if text := describeChainExpiry(identity.Chain(), time.Now()); text != "" {
			raise(alarmExpiry, text)
			// Also raise the "certificate" alarm, because existing alert rules rely on it to detect
			// expiry.
			alarms = append(alarms, raftfsm.Alarm{Name: alarmCertificate})
		}
		if !s.tlsPolicy.requiresClientTLS() {
			raise(alarmCertificate, "accepts connections without TLS: start it with --plain-text refuse once all members and clients have certificates")
		}
	}
	return alarms
}

const (
	alarmCertificate = "certificate"

	unprotectedMembersWarning = "members are not authenticated, so anyone who reaches a member's port can bypass the tokens: " +
		"give all members a shared secret (--member-secret-file) or certificates, as docs/security.md describes"
)

// hasUnprotectedMemberRoutes reports whether the cluster has tokens that anyone could bypass
// through the unauthenticated member routes.
func (s *Server) hasUnprotectedMemberRoutes() bool {
	return !s.tlsPolicy.requiresMemberTLS() && !s.tlsPolicy.hasDefaultSecret && s.auth.HasTokens()
}

// warnIfMemberRoutesUnprotected warns that clients need tokens while members need no credentials.
// It waits until the cluster has a token, and then logs the warning once. It returns at once if
// members must use TLS.
func (s *Server) warnIfMemberRoutesUnprotected() {
	if s.tlsPolicy.requiresMemberTLS() {
		return
	}
	for !s.hasUnprotectedMemberRoutes() {
		if !throttle.Sleep(s.shutdownCtx, time.Second) {
			return
		}
	}
	s.log.Warn(unprotectedMembersWarning)
}
