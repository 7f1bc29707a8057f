CREATE TABLE `postroom_audit` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `at` bigint NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  `action` longtext COLLATE utf8mb4_bin NOT NULL,
  `detail` longtext COLLATE utf8mb4_bin NOT NULL,
  `count` bigint NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB AUTO_INCREMENT=9 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (1, 1735736400123456, 'Zoë', 'pause', '{\"route\": \"inbox:billing\", \"reason\": \"a move has not finished; run `postroom move orders billing` again\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (2, 1735736400123456, 'Zoë', 'pause', '{\"route\": \"inbox:orders\", \"reason\": \"a move has not finished; run `postroom move orders billing` again\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (3, 1735736400123456, 'Zoë', 'move', '{\"from\": \"orders\", \"to\": \"billing\", \"types\": [\"paid\"], \"retires\": false, \"handlers\": {\"paid\": \"on_paid\"}, \"is_source\": true, \"is_target\": true}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (4, 1735736400123456, 'Zoë', 'resume', '{\"route\": \"inbox:orders\", \"reason\": \"moved\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (5, 1735736400123456, 'Zoë', 'resume', '{\"route\": \"inbox:billing\", \"reason\": \"moved\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (6, 1735736400123456, 'Zoë', 'retire', '{\"consumer\": \"mailer\"}', 0);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (7, 1735736400123456, 'Zoë', 'pause', '{\"route\": \"inbox:support\", \"reason\": \"a move has not finished; run `postroom move tickets support` again\"}', 1);
insert into postroom_audit (`number`, `at`, `actor`, `action`, `detail`, `count`) values (8, 1735736400123456, 'Zoë', 'pause', '{\"route\": \"inbox:tickets\", \"reason\": \"a move has not finished; run `postroom move tickets support` again\"}', 1);
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `failed_at` bigint NOT NULL,
  `attempt` int DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) COLLATE utf8mb4_bin NOT NULL,
  `error` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `handled_at` bigint NOT NULL,
  `nonce` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'd91fbb24809d1367e339b08c4fb888d2918d0755dd8dff039c48581fcf3d97e3', x'62696c6c696e67', '019421bc-aa7b-7000-8000-4e724e52bbea', 1735732800123456, 0);
insert into postroom_inbox (`message_key`, `consumer`, `message_id`, `handled_at`, `nonce`) values (x'd91fbb24809d1367e339b08c4fb888d2918d0755dd8dff039c48581fcf3d97e3', x'6f7264657273', '019421bc-aa7b-7000-8000-4e724e52bbea', 1735732800123456, 941905976665824704);
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6d61696c6572', 63, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 0, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 1, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 2, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 3, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 4, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 5, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 6, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 7, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 8, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 9, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 10, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 11, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 12, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 13, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 14, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 15, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 16, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 17, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 18, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 19, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 20, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 21, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 22, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 23, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 24, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 25, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 26, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 27, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 28, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 29, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 30, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 31, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 32, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 33, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 34, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 35, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 36, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 37, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 38, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 39, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 40, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 41, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 42, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 43, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 44, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 45, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 46, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 47, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 48, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 49, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 50, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 51, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 52, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 53, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 54, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 55, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 56, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 57, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 58, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 59, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 60, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 61, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 62, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a6f7264657273', 63, NULL, 4);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a73746f636b', 63, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7469636b657473', 63, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a31633263336465383833343431373635376135363736346461316438336663303663623464373330366434626133633237393566373065363932636530666366', 0, x'5a6fc3ab0a61206d6f766520686173206e6f742066696e69736865643b2072756e2060706f7374726f6f6d206d6f7665207469636b65747320737570706f72746020616761696e0a696e626f783a7469636b657473', 1735736400123456);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a33393461643336343266656436356136366433643335663061636632653332636530623037616233373761366230643163393830366430306234303937373762', 0, x'5a6fc3ab0a61206d6f766520686173206e6f742066696e69736865643b2072756e2060706f7374726f6f6d206d6f7665207469636b65747320737570706f72746020616761696e0a696e626f783a737570706f7274', 1735736400123456);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a33666134316337303039656132383635396435633737353335323033633931343763326539616264303230373762363931623266653963656466323038373865', 0, NULL, 1735736400123456);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'706f7374726f6f6d3a70617573653a61393965616235373661646239343161346365373134393635373437653264383436616234356239396431373561346439326262303638623061323339353034', 0, NULL, 1735736400123456);
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint NOT NULL AUTO_INCREMENT,
  `lane` tinyint NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') COLLATE utf8mb4_bin NOT NULL DEFAULT 'ready',
  `blocks` tinyint NOT NULL DEFAULT '0',
  `attempts` int NOT NULL DEFAULT '0',
  `version` bigint DEFAULT NULL,
  `due_at` bigint DEFAULT NULL,
  `deliver_at` bigint DEFAULT NULL,
  `expires_at` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL DEFAULT (timestampdiff(MICROSECOND,_utf8mb4'1970-01-01',utc_timestamp(6))),
  `settled_at` bigint NOT NULL DEFAULT '0',
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext COLLATE utf8mb4_bin NOT NULL,
  `topic` longtext COLLATE utf8mb4_bin NOT NULL,
  `content_type` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'application/json'),
  `error` longtext COLLATE utf8mb4_bin,
  `headers` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'{}'),
  `payload` longblob NOT NULL,
  `size` bigint GENERATED ALWAYS AS (length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') COLLATE utf8mb4_bin GENERATED ALWAYS AS ((case when (`key` is null) then _utf8mb4'none' when (`blocks` = 1) then _utf8mb4'blocking' when (left(`route`,6) <> _binary'inbox:') then _utf8mb4'none' when (`state` = _utf8mb4'ready') then _utf8mb4'stored' when (`state` = _utf8mb4'waiting') then _utf8mb4'early' else _utf8mb4'none' end)) STORED,
  `unblock_at` bigint GENERATED ALWAYS AS ((case when (`state` <> _utf8mb4'dead') then NULL when ((`blocks` = 1) and (`expires_at` is not null)) then `expires_at` else 9223372036854775807 end)) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `postroom_outbox_chk_1` CHECK (((`lane` between 0 and 63) and (`blocks` in (0,1)) and (length(`id`) > 0))),
  CONSTRAINT `postroom_outbox_chk_2` CHECK (((`due_at` is not null) = (`state` in (_utf8mb4'scheduled',_utf8mb4'waiting')))),
  CONSTRAINT `postroom_outbox_chk_3` CHECK (((`settled_at` <> 0) = (`state` in (_utf8mb4'sent',_utf8mb4'dead'))))
) ENGINE=InnoDB AUTO_INCREMENT=4 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d356564643138333264663235', x'696e626f783a62696c6c696e67', 2, 59, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'paid', 'orders', 'application/x-order', NULL, '{\"postroom-moved-from\":\"orders\",\"name\":\"moved\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff806d6f766564');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d663639666566353039626333', x'696e626f783a7469636b657473', 3, 31, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'e6b3a8e69687', 'asked', 'orders', 'application/x-order', NULL, '{\"name\":\"unmoved\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff80756e6d6f766564');
CREATE TABLE `postroom_position` (
  `seq` bigint NOT NULL,
  `first_seq` bigint NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint NOT NULL,
  `lease` bigint NOT NULL,
  `suspected_at` bigint DEFAULT NULL,
  `routes` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint DEFAULT NULL,
  `next_tick` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL,
  `covered_until` bigint NOT NULL,
  `revision` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_schema` (
  `version` int NOT NULL,
  `name` varchar(255) COLLATE utf8mb4_bin NOT NULL,
  `applied_at` bigint NOT NULL,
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
  `since` bigint NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'6f7264657273', x'73657276657220312039303134616364642d306233332d313166322d613535652d303266633030303030303031', NULL, 1735732800123456);
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'73746f636b', x'73657276657220312039303134616364642d306233332d313166322d613535652d303266633030303030303031', NULL, 1735732800123456);
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'7469636b657473', x'73657276657220312039303134616364642d306233332d313166322d613535652d303266633030303030303031', NULL, 1735732800123456);
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `attempt` int NOT NULL,
  `count` int NOT NULL,
  `started_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'6f7264657273', x'725f22237286d1788e33a779f3aeb9c9d7fd53e35a64a29f7a1dadedbccbfa15', 'postroom-probe-2e018efef1239a92c1c8', 0, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'6f7264657273', x'9861bf913741c9516ea4952b45977acb7c5deb8b51a383e2b78225578fe3d40a', 'postroom-probe-730d87a203df0b814807', 1, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'6f7264657273', x'996fbf49ae80765644bff773ede60e1b1ad824c97f85169841588411d354237b', 'postroom-probe-03290b2ad43be29970a2', 0, 1, 1735740000123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'6f7264657273', x'a8952ede146017813e1f4420d9d2c1ce478b83abae7c350fc59b5bbe9ff6afea', 'postroom-probe-87be6d8456a0245f0897', 1, 1, 1735740000123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'73746f636b', x'50f3ac5e42c17db9f5c903eb48275ef35ddaf8f69a4cd3433ac5768c15c380a5', 'postroom-probe-d66ccd99a7b740503d08', 1, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'73746f636b', x'640f97b27c8e9ae4b9fc3fdbab39f6700a70a8ce032887a158e1ea93a9788306', 'postroom-probe-175b21316c667239a6b1', 0, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7469636b657473', x'0d686b112e2b7b47b3340955e26f75fd42e9290d718aeeb617ba9a5463e6a672', 'postroom-probe-c1b01272e05cd86856ed', 0, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7469636b657473', x'2589ae047456fccfd927acbc656abf7cbb1274d5a3c8c23fe637750ab5f29f99', 'postroom-probe-0757fc1f36cf807238be', 1, 1, 1735732800123456);
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text COLLATE utf8mb4_bin NOT NULL,
  `version` bigint DEFAULT NULL,
  `gapless` tinyint NOT NULL,
  `changed_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_version (`consumer`, `key_hash`, `key`, `version`, `gapless`, `changed_at`) values (x'', x'08c4242b5f585628bb8cef8ede40e9895b8719eb8070aee2d96613583ee3904a', 'stock', 2592000000000, 1, 1735732800123456);
insert into postroom_version (`consumer`, `key_hash`, `key`, `version`, `gapless`, `changed_at`) values (x'', x'1c168adb00d208e42f93314529f1fa9c0427eb63233ceda95a5db52b7012a719', 'orders', 2592000000000, 1, 1735732800123456);
insert into postroom_version (`consumer`, `key_hash`, `key`, `version`, `gapless`, `changed_at`) values (x'', x'45a5c62241eec841f042aee5ae4626a40ea31e8393aa44d0f9ce801d0325ae5d', 'tickets', 2592000000000, 1, 1735732800123456);
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint NOT NULL,
  `heartbeats` bigint NOT NULL,
  `report` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d3262396332663937', 1735740000123456, 2, '{\"name\":\"host-15362-2b9c2f97\",\"consumer\":\"orders\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.583,\"seen_at\":0.0,\"valid_seconds\":41.0,\"handlers\":[{\"type\":\"placed\",\"handler\":\"on_placed\",\"since\":0.584,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":null}],\"running\":[],\"finished\":[],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":1,\"last_effect_at\":7200.579,\"history\":[{\"type\":\"placed\",\"handler\":\"on_placed\",\"first_at\":7200.717,\"last_at\":7200.0,\"ids_until_at\":7199.0,\"last_success_at\":null,\"is_given_up\":false},{\"type\":\"paid\",\"handler\":\"on_paid\",\"first_at\":7200.717,\"last_at\":7200.0,\"ids_until_at\":7199.0,\"last_success_at\":7200.031,\"is_given_up\":false}],\"pausing\":[],\"delays_starts\":false}');
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d3330363039646635', 1735732800123456, 2, '{\"name\":\"host-15362-30609df5\",\"consumer\":\"stock\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.769,\"seen_at\":0.0,\"valid_seconds\":38.0,\"handlers\":[{\"type\":\"counted\",\"handler\":\"on_counted\",\"since\":0.786,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":null}],\"running\":[],\"finished\":[],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":false}');
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31353336322d6137313736326638', 1735732800123456, 2, '{\"name\":\"host-15362-a71762f8\",\"consumer\":\"tickets\",\"host\":\"host\",\"pid\":15362,\"version\":\"0.8.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.828,\"seen_at\":0.0,\"valid_seconds\":40.0,\"handlers\":[{\"type\":\"asked\",\"handler\":\"on_asked\",\"since\":0.838,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":null}],\"running\":[],\"finished\":[],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":false}');
