package console

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// cookie is one kind of encrypted value that the browser stores. Each kind has its own key, so one cannot be substituted
// for another.
type cookie struct {
	name string
	life time.Duration
}

var (
	// sessionCookie holds the user's token. The API checks that token on every call, so a forged session grants nothing.
	sessionCookie = cookie{"penstock_session", sessionLifetime}
	ssoCookie     = cookie{"penstock_sso", 10 * time.Minute}
	noticeCookie  = cookie{"penstock_notice", time.Minute}
)

// maxCookie is the longest value that all browsers keep, with space for the name.
const maxCookie = 4000

type sealed[T any] struct {
	Value T     `json:"v"`
	Until int64 `json:"u"` // in Unix seconds
}

func (c cookie) cipher(secret []byte) (cipher.AEAD, error) {
	key, err := hkdf.Key(sha256.New, secret, nil, "console "+c.name, 32)
	if err != nil {
		return nil, fmt.Errorf("derive the key of %s: %w", c.name, err)
	}

	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("use the key of %s: %w", c.name, err)
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// storeCookie encrypts a value and stores it in the cookie.
func (v *visit) storeCookie(c cookie, value any) error {
	secrets := v.console.cfg.Secrets()
	if len(secrets) == 0 {
		return rejection(http.StatusServiceUnavailable, "This node has not joined its cluster yet, so it cannot keep a session.")
	}

	aead, err := c.cipher(secrets[0])
	if err != nil {
		return err
	}

	plain, err := json.Marshal(sealed[any]{value, time.Now().Add(c.life).Unix()})
	if err != nil {
		return fmt.Errorf("encode %s: %w", c.name, err)
	}
	text := base64.RawURLEncoding.EncodeToString(aead.Seal(nil, nil, plain, nil))
	if len(text) > maxCookie {
		return rejection(http.StatusBadRequest, fmt.Sprintf(
			"The cookie %s would have %d bytes, but a browser keeps only %d. If this is a login, let the issuer put fewer claims into its token.",
			c.name, len(text), maxCookie))
	}

	v.setCookie(c, text, int(c.life.Seconds()))
	return nil
}

// loadCookie decrypts the value of the cookie. It reports false if the cookie is missing, forged or expired.
func loadCookie[T any](v *visit, c cookie) (value T, ok bool) {
	sent := v.requestCookie(c)
	if sent == nil || len(sent.Value) > maxCookie {
		return value, false
	}

	// A decoding error can be ignored, because Open rejects the truncated result.
	box, _ := base64.RawURLEncoding.DecodeString(sent.Value)
	for _, secret := range v.console.cfg.Secrets() {
		aead, err := c.cipher(secret)
		if err != nil {
			continue
		}

		plain, err := aead.Open(nil, nil, box, nil)
		var s sealed[T]
		if err == nil && json.Unmarshal(plain, &s) == nil && time.Now().Unix() < s.Until {
			return s.Value, true
		}
	}
	return value, false
}

// hostPrefix makes a browser accept a cookie only from this exact host and only over TLS, so that a sibling host cannot
// plant one.
const hostPrefix = "__Host-"

func (v *visit) cookieName(c cookie, secure bool) string {
	name := c.name + "_" + v.console.cfg.Cluster
	if secure {
		return hostPrefix + name
	}
	return name
}

// requestCookie returns the cookie as the browser sent it, or nil.
func (v *visit) requestCookie(c cookie) *http.Cookie {
	sent, _ := v.r.Cookie(v.cookieName(c, v.overTLS()))
	return sent
}

func (v *visit) clearCookie(c cookie) { v.setCookie(c, "", -1) }

// setCookie sets a path only when hostPrefix requires one. Otherwise the browser defaults to the console's directory, which
// includes a proxy's path prefix.
func (v *visit) setCookie(c cookie, value string, maxAge int) {
	secure := v.overTLS()
	set := &http.Cookie{
		Name:     v.cookieName(c, secure),
		Value:    value,
		MaxAge:   maxAge,
		HttpOnly: true,
		SameSite: http.SameSiteLaxMode,
		Secure:   secure,
	}
	if secure {
		set.Path = "/"
	}
	http.SetCookie(v.w, set)
}

// overTLS reports whether the browser uses TLS, which may end at a proxy. The headers can be trusted for this, because a
// forged one harms only its sender.
func (v *visit) overTLS() bool {
	// Browsers send a cookie with hostPrefix only over TLS.
	if _, err := v.r.Cookie(v.cookieName(sessionCookie, true)); err == nil {
		return true
	}

	headersSayTLS := v.r.Header.Get("X-Forwarded-Proto") == "https" || strings.HasPrefix(v.r.Header.Get("Origin"), "https:")
	if v.r.TLS != nil || headersSayTLS {
		return true
	}

	isSSO := v.name == "sso" || v.name == "callback"
	return isSSO && strings.HasPrefix(v.console.cfg.URL, "https:")
}
