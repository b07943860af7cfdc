package main

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// signingKey signs the webhooks of every system. Penstock reads it from a file, and the workers have it in memory.
var signingKey = noise(32)

// endpoint tells a sender how to reach the destination. Without the files, webhooks are neither encrypted nor signed.
type endpoint struct {
	url        string
	caFile     string
	secretFile string
}

// newSecureDestination returns a destination that requires TLS and a valid signature. It writes its certificate and
// the signing secret to a directory below dir.
func newSecureDestination(dir string) (*destination, error) {
	secrets, err := os.MkdirTemp(dir, "secrets")
	if err != nil {
		return nil, err
	}

	d := &destination{
		payload: jsonBatches.payloads(),
		due:     map[int]time.Time{},
	}
	d.server = httptest.NewTLSServer(d)
	d.endpoint = endpoint{
		url:        d.server.URL,
		caFile:     filepath.Join(secrets, "ca.pem"),
		secretFile: filepath.Join(secrets, "signing"),
	}

	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: d.server.Certificate().Raw})
	secret := []byte("whsec_" + base64.StdEncoding.EncodeToString(signingKey))
	err = errors.Join(os.WriteFile(d.caFile, certificate, 0o600), os.WriteFile(d.secretFile, secret, 0o600))
	if err != nil {
		d.server.Close()
		return nil, fmt.Errorf("write the destination's secrets: %w", err)
	}
	return d, nil
}

func (e endpoint) secure() bool { return e.caFile != "" }

// webhookSpec returns the member "webhook" of an emitter that delivers to the endpoint.
func (e endpoint) webhookSpec() string {
	if !e.secure() {
		return fmt.Sprintf(`{"url":%q}`, e.url)
	}
	return fmt.Sprintf(`{"url":%q,"secrets":["${file:%s}"]}`, e.url, e.secretFile)
}

// nodeEnv returns the variables that let a node read the signing secret and trust the destination. The certificate
// becomes a system root, because a public destination needs no webhook.tls.ca, which would be a second file to read.
func (e endpoint) nodeEnv() []string {
	return []string{"PENSTOCK_EMITTERS_SECRET_DIRS=" + filepath.Dir(e.secretFile), "SSL_CERT_FILE=" + e.caFile}
}

// signature returns the Standard Webhooks signature of a request.
func signature(header http.Header, body []byte) string {
	mac := hmac.New(sha256.New, signingKey)
	fmt.Fprintf(mac, "%s.%s.", header.Get("Webhook-Id"), header.Get("Webhook-Timestamp"))
	mac.Write(body)
	return "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// message is an event that a worker has taken from its store.
type message struct {
	ID      uint64
	Created time.Time
	Data    []byte
}

// eventID is as long as Penstock's ids.
func (m message) eventID() string { return fmt.Sprintf("%036d/0", m.ID) }

func (m message) eventTime() string { return m.Created.UTC().Format(time.RFC3339Nano) }

// sender posts webhooks with plain net/http, as the users of an outbox or of NATS would.
type sender struct {
	endpoint
	client *http.Client
}

func newSender(e endpoint) (sender, error) {
	transport := &http.Transport{
		MaxConnsPerHost:     webhooksInFlight,
		MaxIdleConnsPerHost: webhooksInFlight,
	}
	if e.secure() {
		ca, err := os.ReadFile(e.caFile)
		if err != nil {
			return sender{}, err
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(ca)
	}
	return sender{e, &http.Client{Transport: transport, Timeout: 15 * time.Second}}, nil
}

// post sends the messages in one request.
func (s sender) post(ctx context.Context, messages ...message) error {
	header, body := cloudEvents(messages)
	header.Set("Webhook-Id", messages[0].eventID())
	header.Set("Webhook-Timestamp", strconv.FormatInt(time.Now().Unix(), 10))
	if s.secure() {
		header.Set("Webhook-Signature", signature(header, body))
	}

	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header = header

	response, err := s.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("post a webhook: %s", response.Status)
	}
	_, err = io.Copy(io.Discard, response.Body)
	return err
}

// cloudEvents encodes messages as Penstock does: one in binary mode, and several as a JSON array.
func cloudEvents(messages []message) (http.Header, []byte) {
	if len(messages) == 1 {
		m := messages[0]
		return http.Header{
			"Content-Type":   {"application/json"},
			"Ce-Specversion": {"1.0"},
			"Ce-Id":          {m.eventID()},
			"Ce-Source":      {outboxSource},
			"Ce-Type":        {outboxType},
			"Ce-Time":        {m.eventTime()},
		}, m.Data
	}

	body := append(make([]byte, 0, len(messages)*(len(messages[0].Data)+256)), '[')
	for _, m := range messages {
		body = fmt.Appendf(body, `{"specversion":"1.0","id":"%s","source":"%s","type":"%s","time":"%s","data":%s},`,
			m.eventID(), outboxSource, outboxType, m.eventTime(), m.Data)
	}
	body[len(body)-1] = ']'
	return http.Header{"Content-Type": {"application/cloudevents-batch+json"}}, body
}
