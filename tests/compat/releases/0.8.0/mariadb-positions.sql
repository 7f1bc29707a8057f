CREATE TABLE `postroom_audit` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `at` bigint(20) NOT NULL,
  `actor` longtext NOT NULL,
  `action` longtext NOT NULL,
  `detail` longtext NOT NULL,
  `count` bigint(20) NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB AUTO_INCREMENT=4 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (1, 1735732800123456, 'Zoë', 'replay', '{\"states\": [\"sent\"], \"ids\": [\"019421bc-aa7b-7000-8000-a7937b64b8ca\"], \"route\": \"default\", \"positions_kept\": true}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (2, 1735732800123456, 'Zoë', 'replay', '{\"states\": [\"sent\"], \"ids\": [\"019421bc-aa7b-7000-8000-16367aacb67a\"], \"route\": \"default\", \"positions_kept\": true}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (3, 1735732800123456, 'Zoë', 'replay', '{\"states\": [\"sent\"], \"ids\": [\"019421bc-aa7b-7000-8000-a7937b64b8ca\"], \"route\": \"default\", \"positions_kept\": true}', 1);
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `failed_at` bigint(20) NOT NULL,
  `attempt` int(11) DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) NOT NULL,
  `error` longtext NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text NOT NULL,
  `handled_at` bigint(20) NOT NULL,
  `nonce` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint(4) NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 0, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 1, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 2, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 3, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 4, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 5, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 6, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 7, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 8, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 9, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 10, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 11, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 12, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 13, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 14, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 15, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 16, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 17, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 18, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 19, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 20, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 21, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 22, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 23, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 24, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 25, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 26, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 27, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 28, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 29, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 30, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 31, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 32, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 33, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 34, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 35, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 36, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 37, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 38, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 39, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 40, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 41, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 42, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 43, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 44, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 45, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 46, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 47, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 48, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 49, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 50, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 51, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 52, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 53, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 54, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 55, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 56, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 57, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 58, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 59, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 60, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 61, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 62, NULL, 12);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'64656661756c74', 63, NULL, 12);
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint(20) NOT NULL AUTO_INCREMENT,
  `lane` tinyint(4) NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') NOT NULL DEFAULT 'ready',
  `blocks` tinyint(4) NOT NULL DEFAULT 0,
  `attempts` int(11) NOT NULL DEFAULT 0,
  `version` bigint(20) DEFAULT NULL,
  `due_at` bigint(20) DEFAULT NULL,
  `deliver_at` bigint(20) DEFAULT NULL,
  `expires_at` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL DEFAULT timestampdiff(MICROSECOND,'1970-01-01',utc_timestamp(6)),
  `settled_at` bigint(20) NOT NULL DEFAULT 0,
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext NOT NULL,
  `topic` longtext NOT NULL,
  `content_type` longtext NOT NULL DEFAULT 'application/json',
  `error` longtext DEFAULT NULL,
  `headers` longtext NOT NULL DEFAULT '{}',
  `payload` longblob NOT NULL,
  `size` bigint(20) GENERATED ALWAYS AS (octet_length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') GENERATED ALWAYS AS (case when `key` is null then 'none' when `blocks` = 1 then 'blocking' when left(`route`,6) <> _binary'inbox:' then 'none' when `state` = 'ready' then 'stored' when `state` = 'waiting' then 'early' else 'none' end) STORED,
  `unblock_at` bigint(20) GENERATED ALWAYS AS (case when `state` <> 'dead' then NULL when `blocks` = 1 and `expires_at` is not null then `expires_at` else 9223372036854775807 end) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `CONSTRAINT_1` CHECK (`lane` between 0 and 63 and `blocks` in (0,1) and octet_length(`id`) > 0),
  CONSTRAINT `CONSTRAINT_2` CHECK (`due_at` is not null = `state` in ('scheduled','waiting')),
  CONSTRAINT `CONSTRAINT_3` CHECK (`settled_at` <> 0 = `state` in ('sent','dead'))
) ENGINE=InnoDB AUTO_INCREMENT=7 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d313633363761616362363761', x'64656661756c74', 5, 59, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"second\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff807365636f6e64');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d613739333762363462386361', x'64656661756c74', 6, 59, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"first\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff806669727374');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d623165393933323435303562', x'64656661756c74', 3, 59, 'sent', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"third\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff807468697264');
CREATE TABLE `postroom_position` (
  `seq` bigint(20) NOT NULL,
  `first_seq` bigint(20) NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
insert into postroom_position (`seq`, `first_seq`) values (4, 1);
insert into postroom_position (`seq`, `first_seq`) values (5, 2);
insert into postroom_position (`seq`, `first_seq`) values (6, 1);
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `lease` bigint(20) NOT NULL,
  `suspected_at` bigint(20) DEFAULT NULL,
  `routes` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint(20) DEFAULT NULL,
  `next_tick` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL,
  `covered_until` bigint(20) NOT NULL,
  `revision` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_schema` (
  `version` int(11) NOT NULL,
  `name` varchar(255) NOT NULL,
  `applied_at` bigint(20) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_schema (`version`, `name`, `applied_at`) values (-5, '0005_workers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-4, '0004_unique_and_schedules', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-3, '0003_servers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-2, '0002_positions', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (1, '0001_first_tables', 1735732800123456);
CREATE TABLE `postroom_server` (
  `consumer` varbinary(255) NOT NULL,
  `server` varbinary(512) NOT NULL,
  `previous` varbinary(512) DEFAULT NULL,
  `since` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text NOT NULL,
  `attempt` int(11) NOT NULL,
  `count` int(11) NOT NULL,
  `started_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text NOT NULL,
  `version` bigint(20) DEFAULT NULL,
  `gapless` tinyint(4) NOT NULL,
  `changed_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `heartbeats` bigint(20) NOT NULL,
  `report` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
