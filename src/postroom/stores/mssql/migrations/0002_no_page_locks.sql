-- Optional: READPAST skips row locks but waits for page locks, and a page lock blocks other rows.
alter index all on postroom_outbox set (allow_page_locks = off);
alter index all on postroom_lane set (allow_page_locks = off);
alter index all on postroom_inbox set (allow_page_locks = off);
alter index all on postroom_start set (allow_page_locks = off);
alter index all on postroom_version set (allow_page_locks = off);
