package auth

import (
	"net/http"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/storage"
)

// sessionScheme is the scheme of the Authorization header with which a gateway passes on a browser's session.
const sessionScheme = "Dmt-Session"

// proof shows that a client holds a token. It has a secret, a session, or neither.
type proof struct {
	secret  string
	session Session
	issuer  Issuer // of the session
}

// proofOf returns the proof in a request to a server of this kind. A cookie counts only for page views, so
// that another site cannot call the API with it. A member also accepts a gateway's session for the reads
// that make the gateway's pages.
func proofOf(r *http.Request, server Issuer, cookieName func() string) proof {
	scheme, value, hasValue := strings.Cut(r.Header.Get("Authorization"), " ")
	if hasValue && strings.EqualFold(scheme, "Bearer") {
		return proof{secret: strings.TrimSpace(value)}
	}
	if scheme == sessionScheme && server == ByMember && route.FromContext(r.Context()).FeedsGatewayPages {
		return proof{session: Session(value), issuer: ByGateway}
	}

	if route.IsPageView(r) {
		if c := ReadCookie(r, cookieName()); c.Session != "" {
			return proof{session: c.Session, issuer: server}
		}
	}

	// Basic auth comes last, because a browser may send it for a proxy's own login.
	_, password, _ := r.BasicAuth()
	return proof{secret: strings.TrimSpace(password)}
}

func (p proof) isEmpty() bool { return p.secret == "" && p.session == "" }

// secretAmong returns the secret that p proves, or "" if its session fits no listed token.
func (p proof) secretAmong(list []storage.Token, now time.Time) string {
	if p.session != "" {
		return p.session.open(list, p.issuer, now)
	}
	return p.secret
}
