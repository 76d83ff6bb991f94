"""The recent past of this member, for the console: samples for its charts, and events. Both are only in memory."""
