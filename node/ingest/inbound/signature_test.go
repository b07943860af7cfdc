package inbound

import (
	"crypto/hmac"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"hash"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/signature"
	"penstock/internal/spec"
)

var (
	received = time.Unix(1_700_000_000, 0)
	inHex    = hex.EncodeToString
	inBase64 = base64.StdEncoding.EncodeToString
)

func request(body string, header ...string) Request {
	r := Request{Header: http.Header{}, Body: []byte(body), Received: received}
	for i := 0; i < len(header); i += 2 {
		r.Header.Add(header[i], header[i+1])
	}
	return r
}

func mac(h func() hash.Hash, text string) []byte {
	m := hmac.New(h, []byte("key"))
	m.Write([]byte(text))
	return m.Sum(nil)
}

func keys(texts ...string) (all [][]byte) {
	for _, text := range texts {
		all = append(all, []byte(text))
	}
	return all
}

// sender signs the body "body" with the key "key", as its documentation says.
type sender struct {
	spec  spec.Inbound
	timed bool
	sign  func(at string) []string
}

func standardHeaders(prefix, id, at string) []string {
	signature := "v1,AAAA v1," + inBase64(mac(sha256.New, id+"."+at+".body")) + " v1,?"
	return []string{prefix + "Id", id, prefix + "Timestamp", at, prefix + "Signature", signature}
}

var senders = map[string]sender{
	"github": {spec.Inbound{Scheme: spec.SchemeGitHub}, false, func(string) []string {
		return []string{"X-Hub-Signature-256", "sha256=" + inHex(mac(sha256.New, "body"))}
	}},
	"shopify": {spec.Inbound{Scheme: spec.SchemeShopify}, false, func(string) []string {
		return []string{"X-Shopify-Hmac-Sha256", inBase64(mac(sha256.New, "body"))}
	}},
	"slack": {spec.Inbound{Scheme: spec.SchemeSlack}, true, func(at string) []string {
		return []string{"X-Slack-Request-Timestamp", at, "X-Slack-Signature", "v0=" + inHex(mac(sha256.New, "v0:"+at+":body"))}
	}},
	"stripe": {spec.Inbound{Scheme: spec.SchemeStripe}, true, func(at string) []string {
		return []string{"Stripe-Signature", "t=" + at + ",v1=00, v1=" + inHex(mac(sha256.New, at+".body"))}
	}},
	"standard": {spec.Inbound{Scheme: spec.SchemeStandard}, true, func(at string) []string { return standardHeaders("Webhook-", "m1", at) }},
	"svix":     {spec.Inbound{Scheme: spec.SchemeStandard}, true, func(at string) []string { return standardHeaders("Svix-", "m1", at) }},
	"sha1": {spec.Inbound{Scheme: spec.SchemeHMAC, HMAC: spec.HMAC{Header: "Sig", Algorithm: "sha1"}}, false, func(string) []string {
		return []string{"Sig", inHex(mac(sha1.New, "body"))}
	}},
	"sha512, with the time last": {
		spec.Inbound{Scheme: spec.SchemeHMAC, HMAC: spec.HMAC{Header: "Sig", Algorithm: "sha512", TimestampHeader: "At", Signed: "{body}|{timestamp}"}},
		true, func(at string) []string { return []string{"At", at, "Sig", inHex(mac(sha512.New, "body|"+at))} },
	},
}

func TestOnlyTheSignedBodyPassesAndOnlyWithTheSendersKey(t *testing.T) {
	for name, s := range senders {
		header := s.sign(fmt.Sprint(received.Unix()))
		for _, rotation := range [][][]byte{keys("key"), keys("old", "key"), keys("key", "new")} {
			require.NoError(t, request("body", header...).Verify(&s.spec, rotation), name)
		}

		require.ErrorContains(t, request("body", header...).Verify(&s.spec, keys("other")), "does not match", name)
		require.ErrorContains(t, request("body", header...).Verify(&s.spec, nil), "does not match", name)
		require.ErrorContains(t, request("body ", header...).Verify(&s.spec, keys("key")), "does not match", name)
		require.ErrorContains(t, request("body").Verify(&s.spec, keys("key")), "no signature", name)
		require.Error(t, request("body", header...).Verify(&spec.Inbound{Scheme: "unknown"}, keys("key")), name)

		header[len(header)-1] += "z"
		if s.spec.Scheme != spec.SchemeStandard { // there, the last candidate is a wrong one
			require.Error(t, request("body", header...).Verify(&s.spec, keys("key")), "%s, with bytes after the signature", name)
		}
	}
}

func TestASignedTimeMustBeWithinTheToleranceInBothDirections(t *testing.T) {
	for name, s := range senders {
		s.spec.Tolerance = spec.Duration(time.Minute)
		for offset, within := range map[int64]bool{-61: false, -60: true, 60: true, 61: false} {
			err := request("body", s.sign(fmt.Sprint(received.Unix()+offset))...).Verify(&s.spec, keys("key"))
			require.Equal(t, within || !s.timed, err == nil, "%s, %d s: %v", name, offset, err)
		}
		for _, at := range []string{"", "now", "01700000000", "+1700000000"} {
			if err := request("body", s.sign(at)...).Verify(&s.spec, keys("key")); s.timed {
				require.ErrorContains(t, err, "not in Unix seconds", "%s, %q", name, at)
			}
		}
	}
}

func TestASignatureOfAnotherVersionDoesNotCount(t *testing.T) {
	r := request("body", "Stripe-Signature", "t=1700000000,v0="+inHex(mac(sha256.New, "1700000000.body")))
	require.ErrorContains(t, r.Verify(&spec.Inbound{Scheme: spec.SchemeStripe}, keys("key")), "no signature")
}

func TestTheSignedTextMustDetermineTheID(t *testing.T) {
	verify := func(id string, more ...string) error {
		header := append(standardHeaders("Webhook-", id, "1700000000"), more...)
		return request("body", header...).Verify(&spec.Inbound{Scheme: spec.SchemeStandard}, keys("key"))
	}
	require.NoError(t, verify("m1", "Svix-Id", "m1"))
	require.ErrorContains(t, verify("m1", "Svix-Id", "m2"), "differ")
	require.ErrorContains(t, verify("m.1"), "dot")
}

func TestAnAttackerCannotMoveTheStartOfASignedBodyIntoTheID(t *testing.T) {
	const at = "1700000000"
	signature := "v1," + inBase64(mac(sha256.New, "m1."+at+".start."+at+".rest"))
	for _, id := range []string{"Webhook-Id", "Svix-Id"} {
		for _, prefix := range []string{"Webhook-", "Svix-"} {
			verify := func(value, body string) error {
				r := request(body, id, value, prefix+"Timestamp", at, prefix+"Signature", signature)
				return r.Verify(&spec.Inbound{Scheme: spec.SchemeStandard}, keys("key"))
			}
			require.NoError(t, verify("m1", "start."+at+".rest"))
			require.ErrorContains(t, verify("m1."+at+".start", "rest"), "dot", id)
		}
	}
}

func TestAReplayCannotBringAFreshTimestampBesideTheSignedOne(t *testing.T) {
	const old, fresh = "1600000000", "1700000000"
	stripe := ",v1=" + inHex(mac(sha256.New, old+".body"))

	for _, c := range []struct {
		sender string
		header []string
	}{
		{"stripe", []string{"Stripe-Signature", "t=" + old + ",t=" + fresh + stripe}},
		{"stripe", []string{"Stripe-Signature", "t=" + fresh + ",t=" + old + stripe}},
		{"svix", append(standardHeaders("Svix-", "m1", old), "Webhook-Timestamp", fresh)},
		{"standard", append(standardHeaders("Webhook-", "m1", old), "Svix-Timestamp", fresh)},
		{"slack", append(senders["slack"].sign(old), "X-Slack-Request-Timestamp", fresh)},
	} {
		require.Error(t, request("body", c.header...).Verify(new(senders[c.sender].spec), keys("key")), c.header)
	}
}

func TestOnlyAWholeSignatureInItsOneSpellingPasses(t *testing.T) {
	sum := mac(sha256.New, "body")
	lastBit := append([]byte{}, sum...)
	lastBit[len(sum)-1] ^= 1
	for _, text := range []string{"sha256=", "sha256=" + inHex(sum[:31]), "sha256=" + inHex(sum) + "00", "sha256=" + inHex(lastBit), inHex(sum)} {
		require.Error(t, request("body", "X-Hub-Signature-256", text).Verify(&spec.Inbound{Scheme: spec.SchemeGitHub}, keys("key")), text)
	}
	spare := []byte(inBase64(sum))
	spare[len(spare)-2]++ // these bits encode nothing
	require.Error(t, request("body", "X-Shopify-Hmac-Sha256", string(spare)).Verify(&spec.Inbound{Scheme: spec.SchemeShopify}, keys("key")))
}

func TestOnlyStandardWebhooksDecodeTheirSecretAndNoKeyIsEmpty(t *testing.T) {
	for _, c := range []struct{ scheme, secret, key string }{
		{spec.SchemeStandard, "whsec_MDEyMzQ1Njc4OWFiY2RlZg", "0123456789abcdef"}, {spec.SchemeStandard, "whsec_a2V5", ""},
		{spec.SchemeStripe, "whsec_a2V5", "whsec_a2V5"},
		{spec.SchemeStandard, "whsec_a2V5?", ""}, {spec.SchemeStandard, "whsec_", ""}, {spec.SchemeGitHub, "", ""},
	} {
		key, err := signature.Key(c.scheme, c.secret)
		require.Equal(t, c.key, string(key), c)
		require.Equal(t, c.key == "", err != nil, c)
	}
}
