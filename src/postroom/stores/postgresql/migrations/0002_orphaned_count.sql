-- Raised by whoever may leave held rows of the lane with nothing before them: a person who releases
-- or discards their head, or a release that had no room for all. The owner then searches at once.
alter table postroom_lane add column orphaned bigint not null default 0;
