package quorate

// OnExpiry says what happens to a job at the end of [PublishOptions.TTL].
type OnExpiry string

// The values of [TopicSettings.OnExpiry].
const (
	OnExpiryDrop OnExpiry = "drop" // The job is deleted.
	OnExpiryDead OnExpiry = "dead" // The job becomes a dead letter.
)
