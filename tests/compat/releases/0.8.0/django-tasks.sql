PRAGMA journal_mode = wal;
PRAGMA application_id = 0;
PRAGMA user_version = 0;
BEGIN TRANSACTION;
CREATE TABLE "django_migrations" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "app" varchar(255) NOT NULL, "name" varchar(255) NOT NULL, "applied" datetime NOT NULL);
INSERT INTO "django_migrations" VALUES(1,'postroom','0001_initial','2027-01-08 07:24:26.900970');
INSERT INTO "django_migrations" VALUES(2,'postroom','0002_deadletter','2027-01-08 07:24:26.921482');
INSERT INTO "django_migrations" VALUES(3,'postroom','0003_positions','2027-01-08 07:24:26.948617');
INSERT INTO "django_migrations" VALUES(4,'postroom','0004_servers','2027-01-08 07:24:26.976634');
INSERT INTO "django_migrations" VALUES(5,'postroom','0005_unique_and_schedules','2027-01-08 07:24:27.008663');
INSERT INTO "django_migrations" VALUES(6,'postroom','0006_workers','2027-01-08 07:24:27.027345');
INSERT INTO "django_migrations" VALUES(7,'postroom','0007_due_order_index','2027-01-08 07:24:27.050863');
CREATE TABLE postroom_audit (
    number integer primary key autoincrement,
    at integer not null,
    actor text not null,
    action text not null,
    detail text not null,
    count integer not null
);
CREATE TABLE postroom_cancel (
    worker text not null,
    fingerprint text not null,
    actor text not null,
    primary key (worker, fingerprint)
) without rowid;
CREATE TABLE postroom_debounce (
    digest blob not null primary key,
    message_id text not null,
    expires_at integer not null
) without rowid;
CREATE TABLE postroom_failure (
    number integer primary key,
    failed_at integer not null,
    attempt integer,
    message_key blob not null,
    route text not null,
    outcome text not null,
    error text not null
);
CREATE TABLE postroom_inbox (
    consumer text not null,
    message_key blob not null,
    message_id text not null,
    handled_at integer not null,
    primary key (consumer, message_key)
) without rowid;
CREATE TABLE postroom_lane (
    route text not null,
    number integer not null check (number between 0 and 63),
    owner text,
    epoch integer not null default 0,
    primary key (route, number)
) without rowid;
INSERT INTO "postroom_lane" VALUES('default',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('default',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.default',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks-reports.mail',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.default',63,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',0,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',1,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',2,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',3,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',4,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',5,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',6,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',7,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',8,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',9,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',10,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',11,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',12,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',13,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',14,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',15,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',16,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',17,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',18,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',19,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',20,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',21,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',22,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',23,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',24,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',25,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',26,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',27,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',28,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',29,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',30,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',31,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',32,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',33,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',34,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',35,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',36,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',37,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',38,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',39,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',40,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',41,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',42,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',43,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',44,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',45,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',46,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',47,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',48,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',49,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',50,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',51,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',52,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',53,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',54,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',55,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',56,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',57,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',58,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',59,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',60,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',61,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',62,NULL,2);
INSERT INTO "postroom_lane" VALUES('inbox:tasks.mail',63,NULL,2);
CREATE TABLE postroom_outbox (
    seq integer primary key autoincrement,
    id text not null,
    route text not null,
    lane integer not null check (typeof(lane) = 'integer' and lane between 0 and 63),
    state text not null
        check (state in ('scheduled', 'ready', 'waiting', 'held', 'sent', 'dead')),
    blocks integer not null default 0 check (blocks in (0, 1)),
    attempts integer not null default 0,
    version integer,
    due_at integer,
    deliver_at integer,
    expires_at integer,
    created_at integer not null,
    settled_at integer,
    key text,
    type text not null,
    topic text not null,
    content_type text not null,
    error text,
    headers text not null default '{}',
    payload blob not null,
    unique (id, route),
    check (due_at is null or state in ('scheduled', 'waiting'))
);
INSERT INTO "postroom_outbox" VALUES(1,'01a2f42f-4241-71e1-996f-4ae376999699','inbox:tasks.default',8,'ready',0,0,NULL,NULL,NULL,NULL,1799393067586291,NULL,NULL,'postroom:tasks.default:task','postroom:tasks.default:task','application/json',NULL,'{"task":"tests.compat.django_jobs.send_receipt"}',X'7B227461736B223A202274657374732E636F6D7061742E646A616E676F5F6A6F62732E73656E645F72656365697074222C202261726773223A205B315D2C20226B7761726773223A207B2263697479223A20224B5C75303066366C6E227D2C20227175657565223A202264656661756C74222C2022656E7175657565645F6174223A2022323032372D30312D30385430373A32343A32372E3538353735302B30303A3030222C202272756E5F6166746572223A206E756C6C7D');
INSERT INTO "postroom_outbox" VALUES(2,'01a2f42f-424d-72ba-9349-20e45d7e7fe3','inbox:tasks.mail',45,'ready',0,0,NULL,NULL,1735732800123456,NULL,1799393067598259,NULL,NULL,'postroom:tasks.mail:task','postroom:tasks.mail:task','application/json',NULL,'{"task":"tests.compat.django_jobs.send_receipt"}',X'7B227461736B223A202274657374732E636F6D7061742E646A616E676F5F6A6F62732E73656E645F72656365697074222C202261726773223A205B325D2C20226B7761726773223A207B2263697479223A20225A5C753030666372696368227D2C20227175657565223A20226D61696C222C2022656E7175657565645F6174223A2022323032372D30312D30385430373A32343A32372E3539373837302B30303A3030222C202272756E5F6166746572223A2022323032352D30312D30315431323A30303A30302E3132333435362B30303A3030227D');
INSERT INTO "postroom_outbox" VALUES(3,'01a2f42f-4254-7a8c-bc50-3f1bf20b0256','inbox:tasks-reports.default',62,'ready',0,0,NULL,NULL,NULL,NULL,1799393067604948,NULL,NULL,'postroom:tasks-reports.default:task','postroom:tasks-reports.default:task','application/json',NULL,'{"task":"tests.compat.django_jobs.send_receipt"}',X'7B227461736B223A202274657374732E636F6D7061742E646A616E676F5F6A6F62732E73656E645F72656365697074222C202261726773223A205B335D2C20226B7761726773223A207B2263697479223A20225C75366365385C7536353837227D2C20227175657565223A202264656661756C74222C2022656E7175657565645F6174223A2022323032372D30312D30385430373A32343A32372E3630343637392B30303A3030222C202272756E5F6166746572223A206E756C6C7D');
INSERT INTO "postroom_outbox" VALUES(4,'01a2f42f-4259-7229-9072-5c44167189f5','inbox:tasks',56,'ready',0,0,NULL,NULL,NULL,NULL,1799393067609149,NULL,'4','postroom:tasks:charge','postroom:tasks:charge','application/json',NULL,'{"note":"grüß dich","task-module":"tests.compat.django_jobs"}',X'7B226F72646572223A342C22616D6F756E74223A22392E3930227D');
CREATE TABLE postroom_position (
    seq integer primary key,
    first_seq integer not null
);
CREATE TABLE postroom_relay (
    name text primary key,
    seen_at integer not null,
    lease integer not null,
    suspected_at integer,
    routes text not null
) without rowid;
CREATE TABLE postroom_schedule (
    name text not null,
    consumer text not null,
    expression text not null,
    timezone text not null,
    last_tick integer,
    next_tick integer,
    created_at integer not null,
    covered_until integer not null,
    revision integer not null,
    primary key (consumer, name)
) without rowid;
CREATE TABLE postroom_schema (
    version integer primary key,
    name text not null,
    applied_at integer not null
);
INSERT INTO "postroom_schema" VALUES(-8,'0008_due_order_index',1799393067000000);
INSERT INTO "postroom_schema" VALUES(-7,'0007_workers',1799393067000000);
INSERT INTO "postroom_schema" VALUES(-6,'0006_unique_and_schedules',1799393066000000);
INSERT INTO "postroom_schema" VALUES(-5,'0005_servers',1799393066000000);
INSERT INTO "postroom_schema" VALUES(-4,'0004_positions',1799393066000000);
INSERT INTO "postroom_schema" VALUES(-3,'0003_sent_key_index',1799393066000000);
INSERT INTO "postroom_schema" VALUES(-2,'0002_failures',1799393066000000);
INSERT INTO "postroom_schema" VALUES(1,'0001_first_tables',1799393066000000);
CREATE TABLE postroom_server (
    consumer text not null primary key,
    server text not null,
    previous text,
    since integer not null
) without rowid;
CREATE TABLE postroom_start (
    consumer text not null,
    message_key blob not null,
    message_id text not null,
    attempt integer not null,
    count integer not null,
    started_at integer not null,
    primary key (consumer, message_key)
) without rowid;
INSERT INTO "postroom_start" VALUES('tasks',X'EF6F9009612EC6FD7474788DEC44263ADD17B2E72F5F880FB1D17696EC831FCB','postroom-probe-17fabb98e103dec2bbcb',0,1,1799393067324297);
INSERT INTO "postroom_start" VALUES('tasks-reports.default',X'87F53128D5073EA77C1DD978C8745CBC404522C41315DB987D6B384F21F984BB','postroom-probe-d7725b9a76d4dc5f539b',0,1,1799393067308531);
INSERT INTO "postroom_start" VALUES('tasks-reports.mail',X'757861EE249BF754BDEEE326C0145DF36D3E40F37A16B6AF8C28B0D93CFDD37C','postroom-probe-56819b1a681d8be3ff44',0,1,1799393067321567);
INSERT INTO "postroom_start" VALUES('tasks.default',X'C2077A7F044696BDE55200C2DC987CC5A36908092C2E9983AA78E03BC803BCAA','postroom-probe-c431e6c42920364a97f9',0,1,1799393067283283);
INSERT INTO "postroom_start" VALUES('tasks.mail',X'8E222D3DD4F0515F205072B554F4D9409BA300AC39A01A78744D10950E77B0A3','postroom-probe-6f066fd9525ff3c18891',0,1,1799393067295453);
CREATE TABLE postroom_unique (
    digest blob not null primary key,
    expires_at integer not null
) without rowid;
CREATE TABLE postroom_version (
    consumer text not null,
    key_hash blob not null,
    key text not null,
    version integer not null,
    gapless integer not null check (gapless in (0, 1)),
    changed_at integer not null,
    primary key (consumer, key_hash)
) without rowid;
INSERT INTO "postroom_version" VALUES('',X'085154084C7427596104BC42F51F59F6D3FFD3D5F49F098210C20449FB7B2C71','tasks',2592000000000,1,1799393067351765);
INSERT INTO "postroom_version" VALUES('',X'A9974DEAB523CAF5819ED4BE855AC53E84736635A6A25AA980179C19B02A6253','tasks.mail',2592000000000,1,1799393067351835);
INSERT INTO "postroom_version" VALUES('',X'B9F231DC6C34E22A9EC219F91BDB9658312A67AA226142C19F36A187D819A8C9','tasks-reports.mail',2592000000000,1,1799393067351672);
INSERT INTO "postroom_version" VALUES('',X'EAC1E7D3C70083BEF22F14A148F35BAFADBDE38F321123116B8F507D8772C6AF','tasks-reports.default',2592000000000,1,1799393067348103);
INSERT INTO "postroom_version" VALUES('',X'EE1D3DCB659DC27E5C96387DE4BA84CA546906F251AA42C1BC31B81D6F206DA8','tasks.default',2592000000000,1,1799393067339243);
CREATE TABLE postroom_worker (
    name text not null,
    seen_at integer not null,
    heartbeats integer not null,
    report text not null,
    primary key (name)
);
INSERT INTO "postroom_worker" VALUES('host-15821-455cf9cc',1799393067549267,2,'{"name":"host-15821-455cf9cc","consumer":"tasks.default","host":"host","pid":15821,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.28,"seen_at":0.0,"valid_seconds":40.5,"handlers":[{"type":"postroom:tasks.default:task","handler":"run_task","since":0.281,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('host-15821-08754274',1799393067551971,2,'{"name":"host-15821-08754274","consumer":"tasks.mail","host":"host","pid":15821,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.269,"seen_at":0.0,"valid_seconds":39.0,"handlers":[{"type":"postroom:tasks.mail:task","handler":"run_task","since":0.275,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('host-15821-d8e26bd0',1799393067551440,2,'{"name":"host-15821-d8e26bd0","consumer":"tasks-reports.default","host":"host","pid":15821,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.268,"seen_at":0.0,"valid_seconds":40.5,"handlers":[{"type":"postroom:tasks-reports.default:task","handler":"run_task","since":0.273,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('host-15821-cc91bbc4',1799393067551637,2,'{"name":"host-15821-cc91bbc4","consumer":"tasks-reports.mail","host":"host","pid":15821,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.268,"seen_at":0.0,"valid_seconds":40.0,"handlers":[{"type":"postroom:tasks-reports.mail:task","handler":"run_task","since":0.272,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":null}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
INSERT INTO "postroom_worker" VALUES('host-15821-11448670',1799393067551812,2,'{"name":"host-15821-11448670","consumer":"tasks","host":"host","pid":15821,"version":"0.8.0.dev0","concurrency":8,"state":"stopped","started_at":0.268,"seen_at":0.0,"valid_seconds":44.0,"handlers":[{"type":"postroom:tasks:charge","handler":"charge","since":0.27,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":"tests.compat.django_jobs"},{"type":"postroom:tasks:charge:failed","handler":"charge:failed","since":0.27,"succeeded":0,"failed":0,"total_seconds":0,"max_seconds":0,"last_success_at":null,"last_failure_at":null,"last_error":"","last_failed_id":null,"module":"tests.compat.django_jobs"}],"running":[],"finished":[],"awaiting_turn":[],"cancellations":"e3b0c44298fc1c14","cancelling":[],"rate":0,"bottleneck":null,"is_standing_by":false,"skipped":[],"rules":[],"effects":0,"last_effect_at":null,"history":[],"pausing":[],"delays_starts":false}');
CREATE INDEX postroom_outbox_ready on postroom_outbox (route, lane, seq, created_at, state)
    where state = 'ready';
CREATE INDEX postroom_outbox_due on postroom_outbox (route, lane, due_at, state, created_at)
    where due_at is not null;
CREATE INDEX postroom_outbox_blockers
    on postroom_outbox (route, key, seq, state, created_at, blocks)
    where blocks = 1 and key is not null;
CREATE INDEX postroom_outbox_parked on postroom_outbox (route, lane, expires_at)
    where state = 'dead' and blocks = 1 and expires_at is not null;
CREATE INDEX postroom_outbox_dead on postroom_outbox (seq, route, state) where state = 'dead';
CREATE INDEX postroom_outbox_sent on postroom_outbox (settled_at, route, state)
    where state = 'sent';
CREATE INDEX postroom_outbox_stored
    on postroom_outbox (route, key, (blocks = 1 or state = 'ready'))
    where substr(route, 1, 6) = 'inbox:' and key is not null
        and (blocks = 1 or state not in ('sent', 'dead'));
CREATE INDEX postroom_inbox_handled on postroom_inbox (consumer, handled_at);
CREATE INDEX postroom_start_started on postroom_start (started_at);
CREATE INDEX postroom_version_changed on postroom_version (changed_at) where gapless = 0;
CREATE INDEX postroom_failure_message on postroom_failure (message_key);
CREATE INDEX postroom_failure_failed on postroom_failure (failed_at);
CREATE INDEX postroom_outbox_sent_key on postroom_outbox (seq / 4096, key)
    where state = 'sent' and key is not null;
CREATE INDEX postroom_unique_expiry on postroom_unique (expires_at);
CREATE INDEX postroom_debounce_expiry on postroom_debounce (expires_at);
CREATE INDEX postroom_outbox_due_order on postroom_outbox (state, route, lane, due_at, seq)
    where due_at is not null and state in ('scheduled', 'waiting');
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('django_migrations',7);
INSERT INTO "sqlite_sequence" VALUES('postroom_outbox',4);
COMMIT;
