"""Archive sent rows before a prune deletes them; `changes.archived` replays them."""
