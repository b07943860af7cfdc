package spec

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// valid is a channel with one emitter of each kind that Validate accepts.
func valid() Channel {
	c := Channel{
		Name:      "a",
		Semantics: AtLeastOnce,
		Order:     OrderKey,
		Emitters: []Emitter{
			{Name: "w", Kind: KindWebhook, Webhook: &Webhook{URL: "https://x.example/in"}},
			{Name: "f", Kind: KindFile},
			{Name: "s", Kind: KindStdout},
		},
	}
	c.ApplyDefaults()
	return c
}

func TestEachRuleRejectsWithItsField(t *testing.T) {
	ok := valid()
	require.NoError(t, ok.Validate())

	for name, c := range map[string]struct {
		change func(c *Channel)
		want   string
	}{
		"name":               {func(c *Channel) { c.Name = "A" }, `name: "A" is not a valid name`},
		"name path":          {func(c *Channel) { c.Name = "../x" }, `name: "../x" is not a valid name`},
		"name dot":           {func(c *Channel) { c.Name = ".." }, `name: ".." is not a valid name`},
		"name long":          {func(c *Channel) { c.Name = strings.Repeat("a", 64) }, `is not a valid name`},
		"name line":          {func(c *Channel) { c.Name = "a\nb" }, `is not a valid name`},
		"semantics unsaid":   {func(c *Channel) { c.Semantics = "" }, "semantics: is required and has no default; add the line `semantics: at-least-once`"},
		"semantics":          {func(c *Channel) { c.Semantics = "exactly once" }, `semantics: "exactly once" is not one of`},
		"order unsaid":       {func(c *Channel) { c.Order = "" }, "order: is required and has no default; add the line `order: none`"},
		"order":              {func(c *Channel) { c.Order = "fifo" }, `order: "fifo" is not one of none, key, total`},
		"on_key_failure":     {func(c *Channel) { c.OnKeyFailure = "drop" }, `on_key_failure: "drop" is not one of park, skip`},
		"on_invalid":         {func(c *Channel) { c.OnInvalid = "drop" }, `on_invalid: "drop" is not one of reject, poison`},
		"types empty":        {func(c *Channel) { c.Types = []string{""} }, `types[0]: must not be empty`},
		"types twice":        {func(c *Channel) { c.Types = []string{"a", "a"} }, `types[1]: "a" is listed twice`},
		"id_from":            {func(c *Channel) { c.IDFrom = []string{"/id", "id"} }, `id_from[1]: "id" is not a JSON Pointer`},
		"id_from twice":      {func(c *Channel) { c.IDFrom = []string{"/id", "/id"} }, `id_from[1]: "/id" is listed twice`},
		"id_from escape":     {func(c *Channel) { c.IDFrom = []string{"/a~2"} }, `id_from[0]: "/a~2" is not a JSON Pointer`},
		"id_from many":       {func(c *Channel) { c.IDFrom = strings.Fields("/1 /2 /3 /4 /5 /6 /7 /8 /9") }, `id_from: 9 fields, more than 8`},
		"source":             {func(c *Channel) { c.Source = "a\nb" }, `source: "a\nb" contains a control character`},
		"window zero":        {func(c *Channel) { c.Dedup.Window = 0 }, `dedup.window: 0s is not between 1s and 168h`},
		"window long":        {func(c *Channel) { c.Dedup.Window = Duration(1000 * time.Hour) }, `dedup.window: 1000h is not between`},
		"max_keys":           {func(c *Channel) { c.Dedup.MaxKeys = -1 }, `dedup.max_keys: -1 is not between 0 and`},
		"on_full":            {func(c *Channel) { c.Dedup.OnFull = "forget" }, `dedup.on_full: "forget" is not one of reject, shorten`},
		"max_unresolved":     {func(c *Channel) { c.Retention.MaxUnresolved = 1 }, `retention.max_unresolved: 1B is not at least 1MiB`},
		"emitter types":      {func(c *Channel) { c.Emitters[0].Types = []string{"a.*", "*.b"} }, `.types[1]: "*.b": * is allowed only at the end`},
		"no emitter types":   {func(c *Channel) { c.Emitters[0].Types = []string{} }, `.types: is empty`},
		"emitters":           {func(c *Channel) { c.Emitters = make([]Emitter, 65) }, `emitters: 65, more than 64`},
		"emitter name":       {func(c *Channel) { c.Emitters[0].Name = "" }, `emitters[0].name: "" is not a valid name`},
		"emitter twice":      {func(c *Channel) { c.Emitters[1].Name = "w" }, `emitters[w].name: is already used by another emitter`},
		"kind unsaid":        {func(c *Channel) { c.Emitters[2].Kind = "" }, `emitters[s].kind: is required`},
		"kind unknown":       {func(c *Channel) { c.Emitters[2].Kind = "fax" }, `emitters[s].kind: "fax" is not one of webhook, file, stdout`},
		"kind s3":            {func(c *Channel) { c.Emitters[2].Kind = "s3" }, `emitters[s].kind: s3 is a connector`},
		"kind kafka":         {func(c *Channel) { c.Emitters[2].Kind = "kafka" }, `emitters[s].kind: kafka is a connector`},
		"other section":      {func(c *Channel) { c.Emitters[2].File = &File{Directory: "x"} }, `emitters[s].file: is set, but the kind is "stdout"`},
		"start":              {func(c *Channel) { c.Emitters[0].Start = "now" }, `emitters[w].start: "now" is not latest, earliest or an index`},
		"start zero":         {func(c *Channel) { c.Emitters[0].Start = "0" }, `emitters[w].start: "0"`},
		"idempotent_by":      {func(c *Channel) { c.Emitters[0].IdempotentBy = "luck" }, `emitters[w].idempotent_by: "luck" is not one of`},
		"file by event":      {func(c *Channel) { c.Emitters[1].IdempotentBy = ByEventID }, `emitters[f].idempotent_by: "event-id", but files are named`},
		"stdout by event":    {func(c *Channel) { c.Emitters[2].IdempotentBy = ByEventID }, `emitters[s].idempotent_by: "event-id", but standard output`},
		"batch events":       {func(c *Channel) { c.Emitters[0].Batch.Events = 0 }, `emitters[w].batch.events: 0 is not between 1 and 65536`},
		"batch bytes":        {func(c *Channel) { c.Emitters[0].Batch.Bytes = 1 << 40 }, `emitters[w].batch.bytes: 1TiB is not between 0B and 64MiB`},
		"batch linger":       {func(c *Channel) { c.Emitters[0].Batch.Linger = Duration(2 * time.Hour) }, `batch.linger: 2h is not between`},
		"concurrency":        {func(c *Channel) { c.Emitters[0].Concurrency = 2000 }, `emitters[w].concurrency: 2000 is not between 1 and 1024`},
		"max_retries":        {func(c *Channel) { c.Emitters[0].DeadLetter.MaxRetries = -1 }, `emitters[w].dead_letter.max_retries: -1`},
		"both limits":        {func(c *Channel) { c.Emitters[0].Retry.TTL = 0 }, `emitters[w].retry: ttl and max_attempts are both 0`},
		"backoff.min":        {func(c *Channel) { c.Emitters[0].Retry.Backoff.Min = 0 }, `emitters[w].retry.backoff.min: 0s would retry without a pause`},
		"backoff.min tiny":   {func(c *Channel) { c.Emitters[0].Retry.Backoff.Min = 1 }, `emitters[w].retry.backoff.min: 1ns is not between 1ms`},
		"backoff.max":        {func(c *Channel) { c.Emitters[0].Retry.Backoff.Max = Duration(time.Millisecond) }, `backoff.max: 1ms is less than backoff.min of 1s`},
		"jitter":             {func(c *Channel) { c.Emitters[0].Retry.Backoff.Jitter = 1.5 }, `emitters[w].retry.backoff.jitter: 1.5 is not between 0 and 1`},
		"a long classify":    {func(c *Channel) { c.Emitters[0].Webhook.Classify = strings.Repeat(" ", 4097) }, `emitters[w].webhook.classify: 4097 bytes, more than 4096`},
		"directory":          {func(c *Channel) { c.Emitters[1].File.Directory = "../x" }, `emitters[f].file.directory: "../x" leaves the data directory`},
		"directory NUL":      {func(c *Channel) { c.Emitters[1].File.Directory = "a\x00b" }, `emitters[f].file.directory: "a\x00b" contains a control character`},
		"url unsaid":         {func(c *Channel) { c.Emitters[0].Webhook.URL = "" }, `emitters[w].webhook.url: is required`},
		"url relative":       {func(c *Channel) { c.Emitters[0].Webhook.URL = "/in" }, `emitters[w].webhook.url: is not an absolute URL`},
		"url scheme":         {func(c *Channel) { c.Emitters[0].Webhook.URL = "file:///etc/passwd" }, `is not an absolute URL with http or https`},
		"url host":           {func(c *Channel) { c.Emitters[0].Webhook.URL = "http://:80/" }, `is not an absolute URL`},
		"url port":           {func(c *Channel) { c.Emitters[0].Webhook.URL = "http://x:99999/" }, `the port is not between 1 and 65535`},
		"url password":       {func(c *Channel) { c.Emitters[0].Webhook.URL = "http://u:secret@x/" }, `contains a user name or password`},
		"url fragment":       {func(c *Channel) { c.Emitters[0].Webhook.URL = "http://x/#a" }, `has a fragment`},
		"url broken":         {func(c *Channel) { c.Emitters[0].Webhook.URL = "http://u:secret@x/%zz" }, `emitters[w].webhook.url: is not a URL such as https://host/path`},
		"timeout":            {func(c *Channel) { c.Emitters[0].Webhook.Timeout = 0 }, `emitters[w].webhook.timeout: 0s is not between 1ms and 10m`},
		"secrets three":      {func(c *Channel) { c.Emitters[0].Webhook.Secrets = []string{"${env:A}", "${env:B}", "${env:C}"} }, `webhook.secrets: 3, more than 2`},
		"secret plain":       {func(c *Channel) { c.Emitters[0].Webhook.Secrets = []string{"hunter2"} }, `webhook.secrets[0]: want a reference`},
		"secret literal":     {func(c *Channel) { c.Emitters[0].Webhook.Secrets = []string{"whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"} }, `webhook.secrets[0]: want a reference`},
		"header credential":  {func(c *Channel) { c.Emitters[0].Webhook.Headers = map[string]string{"X-Api-Key": "x"} }, `webhook.headers[X-Api-Key]: contains a credential`},
		"header ours":        {func(c *Channel) { c.Emitters[0].Webhook.Headers = map[string]string{"ce-id": "x"} }, `webhook.headers: "ce-id" is set by Penstock`},
		"header host":        {func(c *Channel) { c.Emitters[0].Webhook.Headers = map[string]string{"host": "x"} }, `webhook.headers: "host" is set by Penstock`},
		"header name":        {func(c *Channel) { c.Emitters[0].Webhook.Headers = map[string]string{"a b": "x"} }, `webhook.headers: "a b" is not a valid header name`},
		"header injection":   {func(c *Channel) { c.Emitters[0].Webhook.Headers = map[string]string{"X-A": "x\r\nY: z"} }, `webhook.headers[X-A]: contains a control character`},
		"total concurrently": {func(c *Channel) { c.Order = OrderTotal }, `emitters[w].concurrency: 16, but total order is delivered one at a time`},
	} {
		c2 := valid()
		c.change(&c2)
		err := c2.Validate()
		require.ErrorContains(t, err, c.want, name)
		require.NotContains(t, err.Error(), "secret@", name)
		require.NotContains(t, err.Error(), "hunter2", name)
	}
}

func TestAllProblemsAreReportedAtOnce(t *testing.T) {
	c := Channel{Name: "A", Emitters: []Emitter{{Name: "w", Kind: "fax"}}}
	c.ApplyDefaults()
	err := c.Validate()
	for _, want := range []string{"name: ", "semantics: ", "order: ", "emitters[w].kind: "} {
		require.ErrorContains(t, err, want)
	}
}

// P4: exactly-once is rejected unless every destination recognises duplicates.
func TestExactlyOnceIsRejectedWhereItCannotBeKept(t *testing.T) {
	exact := func() Channel {
		c := valid()
		c.Semantics, c.Dedup = ExactlyOnce, Dedup{Window: Duration(time.Hour), OnFull: OnFullReject}
		c.Emitters = c.Emitters[:2]
		return c
	}

	ok := exact()
	require.NoError(t, ok.Validate())

	for want, change := range map[string]func(c *Channel){
		"emitters[w].idempotent_by: none, but exactly-once":        func(c *Channel) { c.Emitters[0].IdempotentBy = ByNone },
		"emitters[s].idempotent_by: none, but exactly-once":        func(c *Channel) { c.Emitters = valid().Emitters },
		"dedup.on_full: shorten would silently break exactly-once": func(c *Channel) { c.Dedup.OnFull = "shorten" },
	} {
		c := exact()
		change(&c)
		require.ErrorContains(t, c.Validate(), want)
	}

	short := exact()
	short.Dedup.Window = Duration(time.Second)
	require.NoError(t, short.Validate(), "the window follows the producers, not retry.ttl")
}

func TestTotalOrderDefaultsToOneAtATime(t *testing.T) {
	c := Channel{Name: "a", Semantics: AtLeastOnce, Order: OrderTotal, Emitters: []Emitter{{Name: "f", Kind: KindFile}}}
	c.ApplyDefaults()
	require.NoError(t, c.Validate())
	require.Equal(t, 1, c.Emitters[0].Concurrency)
}

func TestNamesAreSafeEverywhere(t *testing.T) {
	for _, ok := range []string{"a", "0", "a.b-c_d", strings.Repeat("a", 63)} {
		require.True(t, ValidName(ok), ok)
	}
	for _, bad := range []string{"", "-a", ".a", "_a", "a/b", "a b", "ä", "a\x00", "A", strings.Repeat("a", 64)} {
		require.False(t, ValidName(bad), bad)
	}
}
