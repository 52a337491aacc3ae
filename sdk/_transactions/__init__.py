"""Database transactions with messages: their flow, checks, marker rows and the outbox."""
