CREATE TABLE `postroom_audit` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `at` bigint(20) NOT NULL,
  `actor` longtext NOT NULL,
  `action` longtext NOT NULL,
  `detail` longtext NOT NULL,
  `count` bigint(20) NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB AUTO_INCREMENT=5 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (1, 1735732800123456, 'Zoë', 'cancel', '{\"consumer\": \"billing\", \"ids\": [\"019421bc-aa7b-7000-8000-8b47045eb7b8\"]}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (2, 1735732800123456, 'Zoë', 'cancel_result', '{\"consumer\": \"billing\", \"ids\": [\"019421bc-aa7b-7000-8000-8b47045eb7b8\"], \"outcome\": \"cancelled\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (3, 1735732800123456, 'Zoë', 'cancel', '{\"consumer\": \"shipping\", \"ids\": [\"019421bc-aa7b-7000-8000-8b47045eb7b8\"]}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (4, 1735732800123456, 'Zoë', 'cancel_result', '{\"consumer\": \"shipping\", \"ids\": [\"019421bc-aa7b-7000-8000-8b47045eb7b8\"], \"outcome\": \"cancelled\"}', 1);
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_cancel (`worker`, `fingerprint`, `actor`) values (x'706f7374726f6f6d3a636f6e73756d65723a30633935633765636531636531613937', x'34326631636130393766303262636231', 'Zoë');
insert into postroom_cancel (`worker`, `fingerprint`, `actor`) values (x'706f7374726f6f6d3a636f6e73756d65723a37343030363236373661333133346633', x'34326631636130393766303262636231', 'Zoë');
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
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 63, NULL, 2);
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
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d386234373034356562376238', x'696e626f783a62696c6c696e67', 1, 59, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', 'cancelled by Zoë', '{\"name\":\"cancelled\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8063616e63656c6c6564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d386234373034356562376238', x'696e626f783a7368697070696e67', 2, 59, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"cancelled\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8063616e63656c6c6564');
CREATE TABLE `postroom_position` (
  `seq` bigint(20) NOT NULL,
  `first_seq` bigint(20) NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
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
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'62696c6c696e67', x'7365727665722031', NULL, 1735732800123456);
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
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'62696c6c696e67', x'f02564f666ff365a43407b5c9e88b75c9d38b6e89b1ee8d7fcf204488117d5a8', 'postroom-probe-967cf4aac25c17d3784d', 0, 1, 1735732800123456);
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
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d3339303834363964', 1735732800123456, 2, '{\"name\":\"host-15362-3908469d\",\"consumer\":\"billing\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.327,\"seen_at\":0.0,\"valid_seconds\":39.5,\"handlers\":[{\"type\":\"shop.order-placed\",\"handler\":\"<lambda>\",\"since\":0.328,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":null}],\"running\":[],\"finished\":[],\"awaiting_turn\":[],\"cancellations\":\"5dc2b62dae7b98cd\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":false}');
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'7765622d312d3431322d3031323361626364', 1735732800123456, 1, '{\"name\":\"web-1-412-0123abcd\",\"consumer\":\"audit\",\"host\":\"web-1\",\"pid\":412,\"version\":\"0.6.0\",\"concurrency\":8,\"state\":\"stopping\",\"started_at\":3600.0,\"seen_at\":0.0,\"valid_seconds\":3600.0,\"handlers\":[{\"type\":\"shop.order-placed\",\"handler\":\"export\",\"since\":3600.0,\"succeeded\":3,\"failed\":2,\"total_seconds\":7.5,\"max_seconds\":4.25,\"last_success_at\":90.5,\"last_failure_at\":1800.0,\"last_error\":\"KeyError\",\"last_failed_id\":\"019421bc-aa7b-7000-8000-5d28a90f4498\",\"module\":\"shop.tasks\"}],\"running\":[],\"finished\":[{\"fingerprint\":\"1fbe9c7bdd456313\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"succeeded\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"00741dffa0b015dd\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"failed\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"42f1ca097f02bcb1\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"cancelled\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"474527011a225047\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"interrupted\",\"finished_at\":90.5,\"seconds\":1.5}],\"awaiting_turn\":[\"bcd06ac9cb55ae24\"],\"cancellations\":\"0123456789abcdef\",\"cancelling\":[\"1bd5798d967d8bbc\"],\"rate\":12.5,\"bottleneck\":\"write_lock\",\"is_standing_by\":true,\"skipped\":[],\"rules\":[],\"effects\":null,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":true}');
