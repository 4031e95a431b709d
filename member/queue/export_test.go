package queue

// DelayedMessages lets the relay tests request delay warnings as a member does.
var DelayedMessages = delayedMessages
