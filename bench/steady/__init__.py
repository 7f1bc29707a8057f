"""What a message costs, and how long it takes, at the loads that most services have."""
