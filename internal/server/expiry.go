package server

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

const (
	alarmExpiry = "expiry"

	// A token or certificate raises the expiry alarm when a fifth of its lifetime is left. The
	// alarm comes no earlier than maxExpiryLead before the expiry. Automatic renewal commonly
	// starts with a third of the lifetime left, so it normally prevents the alarm.
	expiryLeadDivisor = 5
	maxExpiryLead     = 14 * 24 * time.Hour

	// issuerExpiryLead is how early the alarm warns of an expiring CA. It applies if the CA expires
	// before the member's certificate. Replacing a CA needs more time than renewing a certificate,
	// because every client may need a new CA file.
	issuerExpiryLead = 30 * 24 * time.Hour
)

// expiresSoon reports whether a credential that is valid from start to end needs renewal.
func expiresSoon(start, end, now time.Time) bool {
	return end.Sub(now) <= min(end.Sub(start)/expiryLeadDivisor, maxExpiryLead)
}

func describeExpiry(end, now time.Time) string {
	verb := "expires"
	if !now.Before(end) {
		verb = "expired"
	}
	return verb + " at " + end.UTC().Format(time.RFC3339)
}

// describeChainExpiry returns alarm text for the earliest-expiring certificate in chain that needs
// renewal, or "" if no certificate does. The chain begins with the leaf.
func describeChainExpiry(chain []*x509.Certificate, now time.Time) string {
	var first *x509.Certificate
	for _, c := range chain {
		expiresBeforeLeaf := c.NotAfter.Before(chain[0].NotAfter) && c.NotAfter.Sub(now) <= issuerExpiryLead
		if (expiresBeforeLeaf || expiresSoon(c.NotBefore, c.NotAfter, now)) && (first == nil || c.NotAfter.Before(first.NotAfter)) {
			first = c
		}
	}
	switch first {
	case nil:
		return ""
	case chain[0]:
		return fmt.Sprintf("has a certificate that %s: renew it", describeExpiry(first.NotAfter, now))
	}
	return fmt.Sprintf("has a certificate whose CA %q %s: replace the CA", first.Subject.CommonName, describeExpiry(first.NotAfter, now))
}

// tokenExpiryAlarms returns a single alarm that covers all tokens that need renewal, or nil. An
// expired token raises the alarm until it is renewed or revoked, because its users may be losing
// data.
func tokenExpiryAlarms(list []storage.Token, now time.Time) []raftfsm.Alarm {
	due := slices.DeleteFunc(slices.Clone(list), func(t storage.Token) bool {
		return t.ExpiresMs == 0 || !expiresSoon(time.UnixMilli(t.CreatedMs), time.UnixMilli(t.ExpiresMs), now)
	})
	if len(due) == 0 {
		return nil
	}
	first := slices.MinFunc(due, func(a, b storage.Token) int { return cmp.Compare(a.ExpiresMs, b.ExpiresMs) })
	text := fmt.Sprintf(`token %q %s: renew it with "dmt token rotate --expires", or revoke it`, first.Name, describeExpiry(time.UnixMilli(first.ExpiresMs), now))
	if len(due) > 1 {
		text += fmt.Sprintf(`; "dmt token list" shows %d more`, len(due)-1)
	}
	return []raftfsm.Alarm{{Name: alarmExpiry, Text: text}}
}

// earliestTokenExpiry returns the earliest expiry time of the tokens, or the zero time if no token
// expires.
func earliestTokenExpiry(list []storage.Token) (earliest time.Time) {
	for _, t := range list {
		if end := time.UnixMilli(t.ExpiresMs); t.ExpiresMs != 0 && (earliest.IsZero() || end.Before(earliest)) {
			earliest = end
		}
	}
	return earliest
}
